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

    # The argument is only for the dashboard. Both classes are loaded first, so that the retries for a missing one do
    # not repeat the other callback.
    def perform(_description = nil)
      due = callback_jobs.slice(batch.succeeded? ? "on_success" : "on_failure", "on_finish")
      due.transform_values { |data| ActiveJob::Base.deserialize(data) }.each do |event, job|
        BatchLink.new(batch, member: false, dedup: "#{job_id}-#{event}").attach(job)
        job.enqueue
        raise job.enqueue_error if job.enqueue_error
      end
    end
  end
end
