# frozen_string_literal: true

module Qserver
  # What a process knows about a job's reservation. The copies of a Job share it.
  class Reservation
    # A proc that the worker calls once a canceled job has ended.
    attr_accessor :cleanup
    # The job's WithheldRetry, until the worker has dealt with it.
    attr_accessor :withheld_retry

    def lose = @lost = true

    # Tells the handler of a shutdown. If a child that it forks stopped early, the worker would ack the unfinished job.
    def interrupt = @interrupted_pid = Process.pid

    # The server forgets a cancellation at a restart or failover.
    def note_canceled = @lost = @canceled = true
    def canceled? = !!@canceled

    # Reports whether the reservation is lost or interrupted, and remembers that the handler has been told.
    def check_lost = @abandoned = !!@lost || @interrupted_pid == Process.pid

    def abandon = @abandoned = true

    # Reports whether the handler may have stopped early.
    def abandoned? = !!@abandoned
  end
end
