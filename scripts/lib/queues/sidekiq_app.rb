# Sidekiq, unmodified. It has the same commands as celery_app.py.

require "sidekiq"

QUEUE = ENV.fetch("QUEUE")
CONCURRENCY = Integer(ENV.fetch("CONCURRENCY"))
Redis.silence_deprecations = true if defined?(Redis) && Redis.respond_to?(:silence_deprecations=)

class Job
  include Sidekiq::Worker
  sidekiq_options queue: QUEUE

  def perform(number, _text)
    $stdout.syswrite("#{number}\n")
  end
end

if ARGV[0] == "work"
  require "sidekiq/cli"
  Sidekiq.logger.level = Logger::FATAL # it logs to stdout
  cli = Sidekiq::CLI.instance
  cli.parse(%W[--require #{File.expand_path(__FILE__)} --environment production --concurrency #{CONCURRENCY} --queue #{QUEUE}])
  $LOADED_FEATURES << File.expand_path(__FILE__) # Sidekiq must be given a file, but this one has already run
  cli.run
else
  ENV["RAILS_MAX_THREADS"] = CONCURRENCY.to_s # the size of the connection pool
  start = Process.clock_gettime(Process::CLOCK_MONOTONIC)
  senders = Array.new(CONCURRENCY) do |first|
    Thread.new { (first...Integer(ARGV[1])).step(CONCURRENCY) { |number| Job.perform_async(number, "x" * 100) } }
  end
  senders.each(&:join)
  puts Process.clock_gettime(Process::CLOCK_MONOTONIC) - start
end
