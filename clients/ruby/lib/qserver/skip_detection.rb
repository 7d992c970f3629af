# frozen_string_literal: true

module Qserver
  # Tells ActiveJobWorker when a job starts, and when a callback keeps it from running. ActiveJob's events report
  # throw :abort, but not an around_perform that does not yield, which is how locks and feature flags usually skip a
  # job.
  module SkipDetection
    def run_callbacks(kind, *)
      execution = Thread.current.thread_variable_get(:qserver_execution)
      return super unless kind == :perform && block_given? && execution

      execution.on_start&.call(self)
      return super unless execution.job_id == job_id

      execution.copies&.attach(self) # for the threads that the job starts
      execution.batch_link&.attach(self)
      execution.skipped = true
      super do
        execution.skipped = false
        yield
      end
    end
  end
end
