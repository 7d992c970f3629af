# frozen_string_literal: true

module Qserver
  # Keeps an error that an outage has caused from reaching retry_on, discard_on, rescue_from and after_discard, so that
  # ActiveJobWorker can give the job back as it was. ActiveJob calls this method only after a job has raised.
  module OutageDetection
    def rescue_with_handler(error)
      execution = Thread.current.thread_variable_get(:qserver_execution)
      return super unless execution&.stores

      unless error.equal?(execution.checked_error) # it may have passed through a job that this one ran with perform_now
        execution.excused = OutageDetection.excused?(self, error, execution)
        execution.checked_error = error
      end
      execution.excused ? raise(error) : super
    end

    class << self
      # Returns whether an outage has failed the job, even one that is over by now.
      def excused?(job, error, execution)
        return true if execution.stores.check(error)
        return true if execution.stores.recoveries != execution.recoveries

        job.job_id == execution.job_id && ActiveJob::DeserializationError === error && loads_now?(job)
      end

      private

      # An outage can be too short for any check to see. Applications discard a job whose arguments do not load, so
      # these get a second try. The job has not started, and so cannot have caused the error.
      def loads_now?(job)
        return false unless job.send(:arguments_serialized?)

        if defined?(::ActiveRecord::Base)
          pools = ::ActiveRecord::Base.connection_handler.connection_pool_list(::ActiveRecord::Base.current_role)
          pools.each { |pool| pool.active_connection?&.verify! }
        end
        job.send(:deserialize_arguments_if_needed)
        true
      rescue StandardError
        false
      end
    end
  end
  private_constant :OutageDetection
end
