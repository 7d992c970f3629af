# frozen_string_literal: true

# Loads the ActiveJob adapter from the checkout, or else from the qserver gem. In an initializer:
#
#   require Rails.root.join("lib/qserver_adapter")
#   ActiveSupport.on_load(:active_job) { self.queue_adapter = ActiveJob::QueueAdapters::QserverAdapter.new }
#
# New applications need only the gem: see docs/rails.md.
checkout = File.expand_path("../../clients/ruby/lib", __dir__)
$LOAD_PATH.unshift(checkout) if File.exist?("#{checkout}/qserver.rb")
require "qserver/legacy_adapter"

# Rails expects this constant when it eager-loads lib.
QserverAdapter = ActiveJob::QueueAdapters::QserverAdapter
QserverAdapter.config.url ||= ENV.fetch("SERVER", nil)
QserverAdapter.config.raise_on_refusal = false
