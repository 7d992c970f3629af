# frozen_string_literal: true

require_relative "qserver/client"
require_relative "qserver/worker"
require_relative "active_job/queue_adapters/qserver_adapter" if defined?(ActiveJob)
