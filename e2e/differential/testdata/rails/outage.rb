# The application of rails_outage_test.go. Its first process enqueues the jobs of the class TEST_JOB.
require "rails"
require "active_job/railtie"

BACKEND = ENV.fetch("TEST_BACKEND")
POSTGRES = ENV.fetch("TEST_POSTGRES", nil)
if POSTGRES
  ENV["DATABASE_URL"] = "postgresql:///app?user=app&host=#{POSTGRES}"
  require "active_record/railtie"
  require "delayed_job_active_record" if BACKEND == "database"
else
  require "sidekiq"
  require "sidekiq/rails"
  # A job waits twice for a frozen Redis, and the check once more. All three must end within the outage's ten seconds.
  Sidekiq.default_configuration.redis = { url: ENV.fetch("TEST_REDIS"), timeout: 2 }
end
ENV["QSERVER_URL"] = ENV.fetch("TEST_URL")
require "qserver"

def event(text) = File.write(ENV.fetch("TEST_LOG"), "#{text}\n", mode: "a")
def gate(name) = File.join(ENV.fetch("TEST_DIR"), name)

module Shop
  class Application < Rails::Application
    config.load_defaults 7.2
    config.root = __dir__
    config.eager_load = false
    config.enable_reloading = false
    config.secret_key_base = "test"
    config.logger = ActiveSupport::TaggedLogging.new(Logger.new($stdout, level: :fatal))
    config.active_job.queue_adapter = { "database" => :delayed_job, "redis" => :sidekiq }.fetch(BACKEND, :qserver)
  end
end
Rails.application.initialize!

class OutageJob < ActiveJob::Base
  sidekiq_options retry: 0

  def self.produce(number) = perform_later(number)

  # The gate comes before the arguments are loaded, which may need the database.
  def deserialize(data)
    super
    return if data["arguments"].first < 10

    event("waiting")
    sleep 0.01 until File.exist?(gate("down"))
  end

  def perform(number, *)
    POSTGRES ? Order.create! : Sidekiq.redis { |redis| redis.incr("jobs") }
    event("ran #{number}")
  end
end

class DiscardingJob < OutageJob
  discard_on ActiveJob::DeserializationError

  def self.produce(number) = perform_later(number, Order.create!)
end

class RetriedJob < OutageJob
  retry_on StandardError, attempts: 2, wait: 1.hour

  def perform(number)
    event("attempt #{number}")
    raise IOError if executions == 1

    super
  end
end

# Leaves one connection read-only, as a failover does, while new ones can write.
class DemotingJob < OutageJob
  def perform(number)
    Order.lease_connection.execute("SET default_transaction_read_only = on") if number == 1
    super
  end
end

class Order < ActiveRecord::Base; end if POSTGRES

unless File.exist?(gate("produced"))
  File.write(gate("produced"), "")
  (1..Integer(ENV.fetch("TEST_JOBS"))).each { |number| ENV.fetch("TEST_JOB").constantize.produce(number) }
  ActiveRecord::Base.connection_pool.release_connection if POSTGRES
end

# Delayed Job has one thread for each worker, so this process runs several workers.
if BACKEND == "database"
  Delayed::Worker.max_attempts = 1
  Delayed::Worker.destroy_failed_jobs = false
  Thread.abort_on_exception = true

  workers = Array.new(Integer(ARGV.fetch(0))) { |number| Delayed::Worker.new(sleep_delay: 1).tap { _1.name = "#{Process.pid}:#{number}" } }
  workers.each { |worker| worker.define_singleton_method(:trap) { |*| nil } }
  trap("TERM") { workers.each(&:stop) }
  workers.map { |worker| Thread.new { worker.start } }.each(&:join)
end
