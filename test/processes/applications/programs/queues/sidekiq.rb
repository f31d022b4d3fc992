# The producer and the workers of Sidekiq, which reads REDIS_URL by itself. queue-run.ts describes the protocol.
require 'sidekiq'

class NumberedJob
  include Sidekiq::Worker

  def perform(number)
    sleep 0.01
    File.write(ENV.fetch('DONE_FILE'), "#{number}\n", mode: 'a')
  end
end

return if Sidekiq.server?

exec('sidekiq', '-r', __FILE__, '-c', ENV.fetch('WORKERS')) if ARGV[0] == 'work'

$stdout.sync = true
numbers = Queue.new
5.times do
  Thread.new do
    while (number = numbers.pop)
      begin
        NumberedJob.perform_async(number)
        $stdout.write("acknowledged #{number}\n")
      # redis-rb 4.8 does not wrap ECONNRESET if a server dies while the client connects to it.
      rescue Redis::BaseError, Errno::ECONNRESET, ConnectionPool::TimeoutError => e
        $stdout.write("failed #{number} #{e.message}\n")
      end
    end
  end
end
$stdin.each_line(chomp: true) { |number| numbers << number }
