# The benchmark's Rails application, in production settings. BENCH_ADAPTER selects the backend.
require "bootsnap"
Bootsnap.setup(cache_dir: "#{__dir__}/tmp", load_path_cache: false, development_mode: false)
require "bcrypt"
require "net/http"
require "rails"
require "active_job/railtie"
require "active_record/railtie"

ADAPTER = ENV.fetch("BENCH_ADAPTER").to_sym
LOG_LEVEL = ENV.fetch("RAILS_LOG_LEVEL", "warn").to_sym
case ADAPTER
when :qserver then require "qserver"
when :solid_queue then require "solid_queue"
when :delayed_job then require "delayed_job_active_record"
when :sidekiq
  require "sidekiq/api"
  require "sidekiq/rails"
  Sidekiq.logger.level = LOG_LEVEL
end

module Bench
  class Application < Rails::Application
    config.load_defaults 7.2
    config.root = __dir__
    config.eager_load = false # a warm-up precedes each measurement
    config.enable_reloading = false
    config.secret_key_base = "bench"
    config.logger = ActiveSupport::TaggedLogging.new(ActiveSupport::Logger.new($stdout))
    config.log_level = LOG_LEVEL
    config.active_job.queue_adapter = ADAPTER
  end
end
Rails.application.initialize!
ActiveRecord::Base.connection_pool # loads Active Record and its hooks in ActiveJob, but does not connect

def now = Process.clock_gettime(Process::CLOCK_REALTIME)

# When it has finished, a job logs its number, its process, the time when it was due, the time when it started, and how many
# objects its process has allocated.
class NoopJob < ActiveJob::Base
  LOG = File.open(ENV.fetch("BENCH_LOG"), "a").tap { |file| file.sync = true }

  def perform(number, due = 0)
    started = now
    work
    LOG.write(format("%9d %9d %17.6f %17.6f %12d\n", number, Process.pid, due, started, GC.stat(:total_allocated_objects)))
  end

  def work; end
end

class LogJob < NoopJob
  LOGGER = Logger.new("#{ENV.fetch("BENCH_LOG")}.jobs")

  def work = LOGGER.info("job #{job_id} has run")
end

# It waits as long as a query to a database might.
class WaitJob < NoopJob
  def work = sleep(0.002)
end

class IoJob < NoopJob
  SITE = URI(ENV.fetch("BENCH_SITE"))

  def work = Net::HTTP.start(SITE.host, SITE.port, nil) { |http| http.get("/").value }
end

class MixedJob < IoJob
  def work
    super
    BCrypt::Password.create("secret", cost: 7)
  end
end
