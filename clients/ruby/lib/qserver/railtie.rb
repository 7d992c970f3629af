# frozen_string_literal: true

module Qserver
  # Provides config.qserver, and makes sure that the configured adapter takes effect.
  class Railtie < Rails::Railtie
    config.qserver = ActiveJob::QueueAdapters::QserverAdapter.config

    rake_tasks do
      namespace :qserver do
        desc "Make the server's recurring jobs match config/recurring.yml"
        task recurring: :environment do
          require_relative "recurring"
          Recurring.new { |line| puts line }.update
          puts "The server's recurring jobs are up to date."
        rescue ArgumentError, Error => e
          abort "qserver: #{e.message}"
        end
      end
    end

    # sidekiq-cron and sidekiq-scheduler run inside Sidekiq's process, so their jobs stop with it.
    ActiveSupport.on_load(:qserver_worker) do
      sources = Rails.root ? Dir.glob("config/{schedule,sidekiq[-_]{cron,schedule}*}.{yml,yaml}", base: Rails.root) : []
      sources << "sidekiq-cron" if defined?(::Sidekiq::Cron)
      sources << "sidekiq-scheduler" if defined?(::SidekiqScheduler)
      next if sources.empty?

      names = sources.join(" and ")
      $stderr.write("qserver: the schedules of #{names} are ignored; move them to config/recurring.yml\n")
    end

    # Rails reads config.active_job once, when ActiveJob::Base loads. Setting the adapter after that would leave jobs in
    # memory.
    config.after_initialize do |app|
      adapter = app.config.try(:active_job)&.queue_adapter
      if adapter.to_s == "qserver" || adapter.is_a?(ActiveJob::QueueAdapters::QserverAdapter)
        ActiveSupport.on_load(:active_job) do
          keep = queue_adapter.is_a?(ActiveJob::QueueAdapters::QserverAdapter) ||
                 %w[test inline].include?(queue_adapter_name)
          self.queue_adapter = adapter unless keep
        end
      end
    end
  end
end
