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
        stores = execution.stores
        outage = stores.check(error) || stores.recoveries != execution.recoveries
        return true if outage && !stores.suspect?(execution.message_id)
        return false unless job.job_id == execution.job_id && ActiveJob::DeserializationError === error

        # The job has not started, and so cannot have caused the outage. It must not be discarded for it.
        (outage && !missing_record?(error)) || loads_now?(job)
      end

      private

      def missing_record?(error) = defined?(::ActiveRecord::Base) && ::ActiveRecord::RecordNotFound === error.cause

      # An outage can be too short for any check to see. Applications discard a job whose arguments do not load, so
      # these get a second try.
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
