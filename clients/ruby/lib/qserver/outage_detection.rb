# frozen_string_literal: true

require_relative "blame"

module Qserver
  # Keeps an error that an outage has caused from reaching retry_on, discard_on, rescue_from and after_discard, so that
  # ActiveJobWorker can give the job back as it was. ActiveJob calls this method only after a job has raised.
  module OutageDetection
    def rescue_with_handler(error)
      execution = Thread.current.thread_variable_get(:qserver_execution)
      return super unless execution&.stores
      # The error may have passed through a job that this one ran with perform_now.
      return execution.waits_for ? raise(error) : super if error.equal?(execution.checked_error)

      unloaded = job_id == execution.job_id && ActiveJob::DeserializationError === error
      blame = execution.stores.outage(error, execution.started_at)
      # Applications discard a job whose arguments do not load. It has not started, so it needs no check to go back.
      blame ||= Blame.all(error).find { _1.word == Blame::DATABASE && !_1.missing_database? } if unloaded
      execution.waits_for = (blame if execution.can_give_back?)
      execution.checked_error = error

      # A job that an outage kept from starting can run out of give-backs, but must not be discarded for that.
      execution.waits_for || (blame && unloaded) ? raise(error) : super
    end
  end
  private_constant :OutageDetection
end
