# A Rails application without Bundler, so that it can load Fugit and Sidekiq. Its root is the working directory.
require "logger"
require "rails"
require "active_job/railtie"
require "sidekiq" if ENV["TEST_SIDEKIQ"]
require "qserver"

module Shop
  class Application < Rails::Application
    config.root = Dir.pwd
    config.eager_load = false
    config.secret_key_base = "test"
    config.logger = Logger.new(nil)
    config.time_zone = "Tokyo"
    config.active_job.queue_adapter = ENV.fetch("TEST_ADAPTER", "qserver").to_sym
  end
end

Rails.application.initialize!
