# Clears and trims backlogs of Sidekiq, and fails if a count is wrong. Only Sidekiq Pro can pause a queue.
require 'sidekiq'
require 'sidekiq/api'

# The client would resend a large command after its default timeout of a few seconds.
Sidekiq.configure_client { |config| config.redis = { network_timeout: 45 } }
count = Integer(ENV.fetch('JOBS'))

def check(actual, expected)
  raise "expected #{expected}, got #{actual}" unless actual == expected
end

{ Sidekiq::Queue.new => {}, Sidekiq::ScheduledSet.new => { 'at' => Time.now.to_f + 3600 } }.each do |jobs, options|
  (1..count).each_slice(1000) { |numbers| Sidekiq::Client.push_bulk(options.merge('class' => 'Mail', 'args' => numbers.zip)) }
  check(jobs.size, count)
  jobs.clear
  check(jobs.size, 0)
end

# The next job that dies removes all dead jobs that are older than six months.
dead = Sidekiq::DeadSet.new
(1..count).each_slice(1000) do |numbers|
  Sidekiq.redis { |redis| redis.zadd(dead.name, numbers.map { |n| [n, Sidekiq.dump_json('jid' => n)] }) }
end
check(dead.size, count)
dead.kill(Sidekiq.dump_json('jid' => 'last'), notify_failure: false)
check(dead.size, 1)
puts 'end'
