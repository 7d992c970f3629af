# frozen_string_literal: true

require_relative "../active_job/queue_adapters/qserver_adapter"
require_relative "worker"

module Qserver
  # A worker for the jobs of QserverAdapter. It uses the adapter's servers unless it is given a URL.
  class ActiveJobWorker < Worker
    Adapter = ActiveJob::QueueAdapters::QserverAdapter
    # What ActiveJob has reported about the current thread's job.
    Execution = Struct.new(:job_id, :exhausted, :refusal)
    EVENTS = /\A(enqueue|enqueue_at|enqueue_retry|retry_stopped)\.active_job\z/
    private_constant :Adapter, :Execution, :EVENTS

    def initialize(queues, url: nil, **options)
      Adapter.config.url = url if url # retries must reach the same servers
      adapter = ActiveJob::Base.queue_adapter
      configured = adapter.is_a?(Adapter)
      super(queues, url: (configured && !url ? adapter : Adapter.new).client.url, **options) { |job| execute(job) }
      log("the default queue adapter is #{adapter.class}, so retries and new jobs may not reach qserver") unless configured
      check_database_pools
    end

    def run(**)
      Adapter.worker = self
      subscription = ActiveSupport::Notifications.subscribe(EVENTS) { |event, _start, _finish, _id, payload| observe(event, payload) }
      super
    ensure
      ActiveSupport::Notifications.unsubscribe(subscription)
      Adapter.worker = nil
    end

    private

    def check_database_pools
      return unless defined?(::ActiveRecord::Base)

      size = ::ActiveRecord::Base.connection_handler.connection_pool_list(:all).filter_map(&:size).min
      log("a database pool of #{size} is too small for a concurrency of #{@concurrency}") if size && size < @concurrency
    end

    def execute(job)
      data = decode(job.body).merge("provider_job_id" => job.id.to_s)
      execution = Thread.current.thread_variable_set(:qserver_execution, Execution.new(data["job_id"]))
      result = ActiveJob::Base.execute(data)
      execution.refusal ? raise(execution.refusal) : result
    rescue Exception # rubocop:disable Lint/RescueException -- retry_on accepts any exception class
      execution&.exhausted ? raise(PermanentError) : raise
    end

    def decode(body)
      data = JSON.parse(body)
      data.is_a?(Hash) && data["job_class"].is_a?(String) ? data : raise(TypeError, "the body is not an ActiveJob job")
    rescue JSON::ParserError, EncodingError, TypeError
      raise PermanentError
    end

    def observe(event, payload)
      execution = Thread.current.thread_variable_get(:qserver_execution) or return
      job = payload[:job]
      if event == "retry_stopped.active_job"
        execution.exhausted ||= job.job_id == execution.job_id
      elsif job.executions.positive? # a retry, which is lost if its enqueue fails and this message is acked
        execution.refusal ||= payload[:exception_object] || job.try(:enqueue_error)
      end
    end
  end
end
