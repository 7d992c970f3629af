# frozen_string_literal: true

module Qserver
  # What a process knows about a job's reservation. The copies of a Job share it.
  class Reservation
    # A proc that the worker calls once a canceled job has ended.
    attr_accessor :cleanup
    # The job's WithheldRetry, until the worker has dealt with it.
    attr_accessor :withheld_retry

    def lose = @lost = true

    # The server forgets a cancellation at a restart or failover.
    def note_canceled = @lost = @canceled = true
    def canceled? = !!@canceled

    # Reports whether the reservation is lost, and remembers that the handler has been told.
    def check_lost = @abandoned = !!@lost

    # Reports whether the handler may have stopped early.
    def abandoned? = !!@abandoned
  end
end
