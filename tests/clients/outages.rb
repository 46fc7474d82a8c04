# Sidekiq's workers and its producer. tests/features/job_queues/outages_tier2.rs describes the arguments.
require "sidekiq"

JOB_S = 0.5
POLL_S = 0.1
_, role, url, directory = ARGV
Redis.silence_deprecations = true
Sidekiq.logger = Sidekiq::Logger.new($stderr, level: :warn)

class Job
  include Sidekiq::Worker

  def perform(mark)
    File.write(mark, "")
    sleep JOB_S if File.basename(mark).start_with?("busy")
  end
end

ENV["REDIS_URL"] = url
if role == "producer"
  loop do
    Dir.each_child("#{directory}/orders") do |name|
      Job.set(queue: name.split(".").first).perform_async("#{directory}/begun/#{name}")
      File.delete("#{directory}/orders/#{name}")
    rescue StandardError => error
      warn error.inspect
    end
    sleep POLL_S
  end
else
  require "sidekiq/cli"
  application = "#{directory}/application.rb"
  File.write(application, "")
  Sidekiq::CLI.instance.parse(["-e", "production", "-c", "1", "-q", role, "-r", application])
  Sidekiq::CLI.instance.run
end
