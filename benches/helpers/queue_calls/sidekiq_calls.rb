# Sidekiq's calls that grow with the backlog. ../queue_libraries.py describes the command line.
require "sidekiq"
require "sidekiq/api"
require "sidekiq/scheduled"

url, state, call = ARGV
Redis.silence_deprecations = true
# The benchmark has a timeout of its own.
Sidekiq.redis = { url: url, timeout: 86_400 }
Sidekiq.options[:dead_max_jobs] = 100

def add(state, jobs)
  job = { "class" => "Mail", "args" => ["ada@example.com"], "queue" => "default", "retry" => true }
  return Sidekiq::Client.push(job) if state == "waiting"

  jid = SecureRandom.hex(12)
  jobs.schedule(Time.now, job.merge("jid" => jid, "created_at" => Time.now.to_f))
  jid
end

def measure(jobs, call)
  before = jobs.size
  began = Process.clock_gettime(Process::CLOCK_MONOTONIC)
  result = call.call
  seconds = Process.clock_gettime(Process::CLOCK_MONOTONIC) - began
  JSON.generate(seconds: seconds, before: before, after: jobs.size, listed: result.is_a?(Array) ? result.size : 0)
end

kinds = { "waiting" => Sidekiq::Queue, "due" => Sidekiq::ScheduledSet, "failed" => Sidekiq::RetrySet,
          "dead" => Sidekiq::DeadSet }
jobs = kinds.fetch(state).new
calls = {
  "clear" => -> { jobs.clear },
  "each" => -> { jobs.map(&:jid) },
  "scan" => -> { jobs.scan("Mail").map(&:jid).uniq },
  "fetch" => -> { jobs.fetch(0..Time.now.to_f) },
  # It trims the set to `dead_max_jobs`.
  "kill" => -> { jobs.kill("{}", notify_failure: false) },
  "enqueue_jobs" => -> { Sidekiq::Scheduled::Enq.new.enqueue_jobs },
  "retry_all" => -> { jobs.retry_all }
}
begin
  puts call ? measure(jobs, calls.fetch(call)) : add(state, jobs)
rescue Redis::BaseError => e
  abort e.message
end
