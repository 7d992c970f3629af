# The application of rails_bystander_test.go, which has no Sidekiq. Its first process enqueues one job of the class
# TEST_JOB, and the healthy ones behind it.
require "rails"
require "active_job/railtie"

def event(text) = File.write(ENV.fetch("TEST_LOG"), "#{text}\n", mode: "a")
def count(prefix) = File.foreach(ENV.fetch("TEST_LOG")).count { |line| line.start_with?(prefix) }
def gate(name) = File.join(ENV.fetch("TEST_DIR"), name)
def database_url(name) = "postgresql:///#{name}?user=app&host=#{POSTGRES}"

POSTGRES = ENV.fetch("TEST_POSTGRES", nil)
if POSTGRES
  ENV["DATABASE_URL"] = database_url("app")
  require "active_record/railtie"
else
  ENV["REDIS_URL"] = ENV.fetch("TEST_REDIS")
  require "redis"
end
ENV["QSERVER_URL"] = ENV.fetch("TEST_URL")
require "qserver"

module Shop
  class Application < Rails::Application
    config.load_defaults 7.2
    config.root = __dir__
    config.eager_load = false
    config.enable_reloading = false
    config.secret_key_base = "test"
    config.logger = ActiveSupport::TaggedLogging.new(Logger.new($stdout, level: :fatal))
    config.active_job.queue_adapter = :qserver
    config.cache_store = :redis_cache_store, { url: ENV.fetch("REDIS_URL") } unless POSTGRES
  end
end
Rails.application.initialize!

class Order < ActiveRecord::Base; end if POSTGRES

# A subclass defines how the bad job fails, and may change what the healthy ones do.
class BystanderJob < ActiveJob::Base
  sidekiq_options retry: 0

  def self.produce
    perform_later("bad")
    (1..Integer(ENV.fetch("TEST_JOBS"))).each { |number| perform_later(number) }
  end

  def perform(number)
    if number == "bad"
      event("bad")
      misbehave
    else
      work
      event("ran #{number}")
    end
  end

  def work = POSTGRES ? Order.create! : Rails.cache.write("page", "text")

  def misbehave
    work
    raise IOError
  end
end

class DroppedTenantJob < BystanderJob
  def work(tenant = "app")
    ActiveRecord::Base.establish_connection(database_url(tenant))
    Order.create!
  end

  def misbehave = work("dropped")
end

class RemovedPoolJob < DroppedTenantJob
  def misbehave
    ActiveRecord::Base.remove_connection
    Order.create!
  end
end

class DroppedSchemaJob < BystanderJob
  def misbehave
    Order.transaction { Order.lease_connection.execute("SET LOCAL search_path = dropped; TABLE orders") }
  end
end

# The database refuses new logins from now on, while the worker's connection stays open.
class DisabledLoginJob < BystanderJob
  def misbehave
    Order.lease_connection.execute("SELECT disable_login()")
    raise IOError
  end
end

# The application switches to a new login, and the boot's is revoked.
class RenewedLoginJob < BystanderJob
  def misbehave
    ActiveRecord::Base.establish_connection(database_url("app").sub("user=app", "user=renewed"))
    Order.lease_connection.execute("SELECT disable_login()")
    raise ActiveRecord::QueryCanceled
  end
end

# Fails while three other jobs compete for the global VM lock.
class ComputingJob < BystanderJob
  cattr_accessor :discarded
  discard_on("ActiveRecord::QueryCanceled") { self.discarded = true }

  def self.produce
    super
    3.times { perform_later("compute") }
  end

  def perform(number)
    return super unless number == "compute"

    event("computing")
    nil until discarded
  end

  def misbehave
    sleep 0.01 until count("computing") == 3
    raise ActiveRecord::QueryCanceled
  end
end

# Only the bad job needs Redis, with the password that the process has read at boot.
class PasswordJob < BystanderJob
  PASSWORD = (File.read(gate("password")) if File.exist?(gate("password")))

  def work = nil

  def misbehave
    Redis.new(password: PASSWORD).incr("jobs")
    event("recovered")
  end
end

# All jobs need the Redis that a Sentinel names. From the tenth on, they wait for the failover to begin.
class SentinelJob < BystanderJob
  def self.produce = (1..Integer(ENV.fetch("TEST_JOBS"))).each { |number| perform_later(number) }

  def work
    if arguments.first >= 10
      event("waiting")
      sleep 0.01 until File.exist?(gate("down"))
    end

    sentinels = [{ host: "127.0.0.1", port: Integer(ENV.fetch("TEST_SENTINEL")) }]
    redis = Thread.current[:redis] ||= Redis.new(url: ENV.fetch("REDIS_URL"), sentinels: sentinels)
    redis.incr("jobs")
  end
end

unless File.exist?(gate("produced"))
  File.write(gate("produced"), "")
  ENV.fetch("TEST_JOB").constantize.produce
end
