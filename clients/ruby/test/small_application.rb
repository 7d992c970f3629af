# A Rails application without Bundler, so that it can load Fugit and Sidekiq. Its root is the working directory.
require "logger"
require "rails"
require "active_job/railtie"
require "active_record/railtie" if ENV["TEST_DATABASE"]
require "sidekiq" if ENV["TEST_SIDEKIQ"]
require "qserver"

module Shop
  class Application < Rails::Application
    if ENV["TEST_DATABASE"]
      ENV["DATABASE_URL"] = "sqlite3:#{ENV.fetch("TEST_DATABASE")}"
      config.load_defaults ENV.fetch("TEST_DEFAULTS", Rails::VERSION::STRING.to_f)
      config.enable_reloading = false
    end
    config.root = Dir.pwd
    config.eager_load = false
    config.secret_key_base = "test"
    config.logger = Logger.new(nil)
    config.time_zone = "Tokyo"
    config.active_job.queue_adapter = ENV.fetch("TEST_ADAPTER", "qserver").to_sym
  end
end

Rails.application.initialize!
