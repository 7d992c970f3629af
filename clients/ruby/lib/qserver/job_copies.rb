# frozen_string_literal: true

require_relative "errors"

module Qserver
  # Follows the copies of itself that a running ActiveJob job enqueues: its retries and continuations.
  class JobCopies
    # Returns nil unless the job is the one that this thread runs, or a copy of it.
    def self.of(job)
      execution = Thread.current.thread_variable_get(:qserver_execution)
      execution.copies if execution && execution.job_id == job.job_id
    end

    # Reports whether this thread runs a job that has lost its reservation.
    def self.original_lost? = !!Thread.current.thread_variable_get(:qserver_execution)&.copies&.original&.lost?

    attr_reader :original

    # client is the one that has reserved the original. A job class's adapter may use another server.
    def initialize(original, client, lease)
      @original = original
      @client = client
      @lease = lease
    end

    # Asks the server whether the reservation has ended. If so, the original is canceled, waiting again or a dead
    # letter, and a copy would revive or duplicate it. Without an answer, the copy must be sent.
    def drop?(copy)
      note_attempt
      @client.extend_lease(original, @lease) unless original.lost?
      return false unless original.lost?

      copy.logger&.warn("qserver: #{copy.class} #{copy.job_id} was not enqueued again: " \
                        "it was canceled, or its lease has ended")
      true
    rescue Error
      false
    end

    # Returns a dedup ID that the next delivery repeats, in case this one ends between the copy and the ack.
    def next_dedup
      @count = @count.to_i + 1
      "retry-#{original.id}-#{original.enqueued_ms}-#{@count}"
    end

    def note_attempt = @attempted = true
    def attempted? = !!@attempted
    def note_stored = @stored = true
    def stored? = !!@stored
  end
end
