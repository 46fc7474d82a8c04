# For benches/large-collections: queues a backlog, prints a line, and works it off. Each job that succeeds logs its number.
# The arguments are the number of jobs, the log, and the Redis ports of the servers.
require "set"
require "sidekiq/cli"
require "sidekiq/api"
require "tempfile"

jobs, log, *ports = ARGV
Redis.silence_deprecations = true
Sidekiq.logger = Sidekiq::Logger.new($stderr, level: :error)
sentinels = ports.map { |port| { host: "127.0.0.1", port: port.to_i } }
Sidekiq.redis = { url: "redis://mymaster", sentinels: sentinels, timeout: 30, reconnect_attempts: 20,
                  reconnect_delay: 0.1, reconnect_delay_max: 0.5, size: 30 }
Sidekiq.options[:poll_interval_average] = 1
LOG = File.open(log, "a").tap { |file| file.sync = true }
FAILED = Set.new

class Job
  include Sidekiq::Worker
  sidekiq_retry_in { 1 }

  def perform(number)
    raise "as planned" if (number % 10).zero? && FAILED.add?(number)

    LOG.write("#{number}\n")
  end
end

def idle?
  Sidekiq.redis { |redis| redis.llen("queue:default") + redis.zcard("retry") }.zero?
rescue Redis::BaseError
  false
end

(0...jobs.to_i).each_slice(1_000) { |numbers| Sidekiq::Client.push_bulk("class" => Job, "args" => numbers.zip) }
puts "queued"
$stdout.flush
Sidekiq.on(:startup) do
  Thread.new do
    nil until 5.times.all? { sleep(1) && idle? }
    Process.kill("TERM", Process.pid)
  end
end
application = Tempfile.new(["application", ".rb"])
Sidekiq::CLI.instance.parse(["-e", "production", "-c", "25", "-r", application.path])
Sidekiq::CLI.instance.run
