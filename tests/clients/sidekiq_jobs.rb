# Sidekiq's own server, with a thread that gives it jobs. tests/features/job_queues/tier2.rs describes the steps.
require "sidekiq/cli"
require "sidekiq/api"
require "tempfile"
require "uri"

Thread.abort_on_exception = true
Redis.silence_deprecations = true
Sidekiq.logger = Sidekiq::Logger.new($stderr, level: :error)
sentinels = ARGV.map { |url| URI(url) }.map { |url| { host: url.host, port: url.port, password: url.password } }
Sidekiq.redis = { url: "rediss://mymaster", sentinels: sentinels, password: sentinels[0][:password], timeout: 30 }
Sidekiq.options[:poll_interval_average] = 0.2
RAN = Queue.new

class Job
  include Sidekiq::Worker

  def perform(name)
    RAN << name
    raise "as planned" if name == "fails"
  end
end

def round
  names = Array.new(40) { |number| "job #{number}" }
  names.each_with_index { |name, number| Job.set(queue: number.even? ? "default" : "low").perform_async(name) }
  Job.perform_in(0.5, "later")
  Job.set(retry: 1).perform_async("fails")
  sleep 0.05 while Sidekiq::RetrySet.new.size.zero?
  Sidekiq::RetrySet.new.first.add_to_queue
  expected = (names + %w[later fails fails]).sort
  ran = expected.map { RAN.pop }.sort
  raise "these have run: #{ran}" unless ran == expected

  sleep 0.05 while Sidekiq::DeadSet.new.size.zero?
  Sidekiq::DeadSet.new.clear
  stats = Sidekiq::Stats.new
  raise stats.inspect unless [stats.enqueued, stats.processes_size, RAN.size] == [0, 1, 0]
end

signals = Queue.new
trap("USR1") { signals << true }
Sidekiq.on(:startup) do
  Thread.new do
    round
    warn "idle"
    signals.pop
    round
    puts "done"
    Process.kill("TERM", Process.pid)
  end
end
application = Tempfile.new(["application", ".rb"])
Sidekiq::CLI.instance.parse(["-e", "production", "-c", "4", "-q", "default", "-q", "low", "-r", application.path])
Sidekiq::CLI.instance.run
