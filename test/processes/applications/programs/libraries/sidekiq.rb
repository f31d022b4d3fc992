# Sidekiq reads REDIS_URL by itself. This file is both the application and, in the server, its jobs.
require 'sidekiq'
require 'sidekiq/api'

class RecordJob
  include Sidekiq::Worker
  sidekiq_options retry: 1

  def perform(name)
    raise 'not yet' if name == 'failing'

    Sidekiq.redis { |redis| redis.rpush('order', name) }
  end
end

if Sidekiq.server?
  # By default, scheduled jobs are first looked for after 10 to 15 s.
  Sidekiq.options[:poll_interval_average] = 0.2
  return
end

def show(label, *values) = puts("#{label}: #{values.inspect}")
def wait_until = (sleep 0.02 until yield)
def order = Sidekiq.redis { |redis| redis.lrange('order', 0, -1) }

RecordJob.perform_async('default')
RecordJob.set(queue: 'urgent').perform_async('urgent')
Sidekiq::Client.push_bulk('class' => RecordJob, 'args' => [['bulk 1'], ['bulk 2']])
Sidekiq::Queue.new.find_job(RecordJob.perform_async('deleted')).delete
late = RecordJob.perform_in(3600, 'late')
show 'queues', Sidekiq::Stats.new.queues, Sidekiq::ScheduledSet.new.size

server = spawn('sidekiq', '-r', __FILE__, '-c', '1', '-q', 'urgent', '-q', 'default', out: :err)
wait_until { order.size == 4 }
Sidekiq::ScheduledSet.new.find_job(late).add_to_queue
RecordJob.perform_in(0.2, 'scheduled')
wait_until { order.size == 6 }
show 'order', order

RecordJob.perform_async('failing')
wait_until { Sidekiq::RetrySet.new.size == 1 }
show 'retry', Sidekiq::RetrySet.new.map { |job| job.item.values_at('error_message', 'retry_count') }
Sidekiq::RetrySet.new.first.reschedule(Time.now)
wait_until { Sidekiq::DeadSet.new.size == 1 }
show 'dead', Sidekiq::DeadSet.new.map(&:args), Sidekiq::DeadSet.new.clear
wait_until { Sidekiq::ProcessSet.new.size == 1 }
show 'processes', Sidekiq::ProcessSet.new.map { |process| process['queues'] }

Process.kill('TERM', server)
Process.wait(server)
wait_until { Sidekiq::Stats.new.processed >= 8 }
stats = Sidekiq::Stats.new
show 'stats', stats.processed, stats.failed, stats.enqueued, stats.retry_size, stats.dead_size
puts 'end'
