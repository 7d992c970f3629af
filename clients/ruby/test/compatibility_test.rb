# frozen_string_literal: true

require_relative "test_helper"
TestServer.start
require_relative "small_application"
require_relative "support"
require_relative "compatibility_scenarios"
require "qserver/active_job_worker"
require "qserver/recurring"
require "qserver/worker_config"

# Runs the scenarios with the settings that the migration guide recommends. Each has its own prefix.
class CompatibilityTest < Minitest::Test
  include Support
  include CompatibilityScenarios

  SCENARIOS.each_with_index do |(title, scenario), index|
    define_method("test_#{title}") do
      @prefix = "s#{index}."
      ActiveJob::Base.queue_adapter = ActiveJob::QueueAdapters::QserverAdapter.new(prefix: @prefix)
      Rails.application.config.qserver.priority_order = :solid_queue
      api("PATCH", "patterns/#{@prefix}*/settings", { max_deliveries: scenario.key?(:sidekiq) ? 26 : 1 })
      assert_equal scenario.values_at(:qserver, :solid_queue, :sidekiq).compact.first, play(scenario)
    end
  end

  private

  def start_workers
    @workers = Qserver::WorkerConfig.load.workers.to_h do |spec|
      queues = Qserver::QueueSelection.new(spec[:queues], weights: spec[:weights])
      worker = Qserver::ActiveJobWorker.new(queues, concurrency: spec[:threads], lease: 600, backoff: 0.001, logger: Rails.logger)
      [worker, Thread.new { worker.run(signals: []) }]
    end
  end

  # A worker takes a second to exit, for which the next scenario need not wait.
  def stop_workers = @workers&.each_key(&:stop)&.each_value { |thread| Minitest.after_run { thread.join(120) or abort "a worker hangs" } }
  def client = ActiveJob::Base.queue_adapter.client
  def make_due = api("POST", "queues/#{@prefix}default/actions", { do: "redrive", state: "delayed" })
  def idle? = @queues.all? { |name| client.counts(name).except(:dead).values.sum.zero? }

  def trigger(key)
    Qserver::Recurring.new { nil }.update
    api("POST", "cron/#{@prefix}shop:production:#{key}/run")
  end
end
