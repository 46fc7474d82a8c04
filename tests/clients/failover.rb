# Counts with redis-rb until SIGTERM. tests/features/redis_clients/failover_tier2.rs describes the arguments and the output.
require "json"
require "redis"

def with_timeouts(servers, credential)
  sentinels = servers.map { |server| server.merge(password: credential) }
  client = Redis.new(url: "redis://mymaster", sentinels: sentinels, password: credential, timeout: 0.5)
  client
end

def with_defaults(servers, credential)
  sentinels = servers.map { |server| server.merge(password: credential) }
  Redis.new(url: "redis://mymaster", sentinels: sentinels, password: credential)
end

mode, key, credential, *addresses = ARGV
servers = addresses.map { |address| address.split(":") }.map { |host, port| { host: host, port: port.to_i } }
client = send({ "redis-rb" => :with_timeouts, "redis-rb at defaults" => :with_defaults }.fetch(mode), servers, credential)

is_over = false
trap("TERM") { is_over = true }
sums, times, errors, server = [], [], [], nil
until is_over
  begin
    sums << client.incr(key)
    times << Process.clock_gettime(Process::CLOCK_MONOTONIC, :millisecond)
    if (sums.length % 5).zero? && (now = client.call(%w[client info])[/laddr=(\S+)/, 1]) != server
      $stderr.puts "#{server ? 'moves to' : 'uses'} #{now}"
      server = now
    end
  # redis-rb 4 does not wrap ECONNRESET from connect, which a dying server can cause.
  rescue Redis::BaseError, SystemCallError => e
    errors << e.inspect
  end
  sleep 0.02
end
puts JSON.generate(sums: sums, errors: errors, gap_ms: times.each_cons(2).map { |earlier, later| later - earlier }.max)
