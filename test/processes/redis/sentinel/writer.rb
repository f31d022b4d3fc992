# Appends 1, 2, 3, ... to a list through redis-rb's Sentinel client, and prints each acknowledged number.
require 'redis'

key, database, *ports = ARGV
sentinels = ports.map { |port| { host: '127.0.0.1', port: port.to_i } }
redis = Redis.new(url: "redis://mymaster/#{database}", sentinels: sentinels)
$stdout.sync = true
(1..).each do |number|
  begin
    redis.rpush(key, number)
    puts number
  # redis-rb 4.8 does not wrap ECONNRESET if a server dies while the client connects to it.
  rescue Redis::BaseError, Errno::ECONNRESET => e
    warn e.inspect
  end
  sleep 0.01
end
