# frozen_string_literal: true

require_relative "../active_job/queue_adapters/qserver_adapter"

module Qserver
  # The job that the server enqueues when a Batch has finished. It enqueues the application's callbacks.
  class BatchCallbackJob < ActiveJob::Base
    FIELD = "qserver_callbacks"
    private_constant :FIELD

    # Serialized jobs, by "on_success", "on_failure" and "on_finish".
    attr_accessor :callback_jobs

    def serialize = super.merge(FIELD => callback_jobs)

    def deserialize(data)
      super
      self.callback_jobs = data.fetch(FIELD)
    end

    # The argument is only for the dashboard. If one of two callbacks fails, a copy of this job takes over that one.
    def perform(_description = nil)
      due = callback_jobs.slice(batch.succeeded? ? "on_success" : "on_failure", "on_finish")
      errors = due.to_h { |event, data| [event, enqueue_callback(event, data)] }.compact
      return if errors.empty?
      raise errors.values.first if errors.size == due.size

      self.callback_jobs = due.slice(*errors.keys)
      retry_job(error: errors.values.first)
    end

    private

    # Returns the error, if any. A success is noted in exception_executions, which survives even a RefusedRetry.
    def enqueue_callback(event, data)
      return if exception_executions[event]

      job = ActiveJob::Base.deserialize(data)
      BatchLink.new(batch, member: false, dedup: "#{job_id}-#{event}").attach(job)
      job.enqueue
      exception_executions[event] = 1 unless job.enqueue_error
      job.enqueue_error
    rescue StandardError, ScriptError => e
      e
    end
  end
end
