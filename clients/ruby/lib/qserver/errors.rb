# frozen_string_literal: true

module Qserver
  # The base class of the client's errors. Invalid arguments raise ArgumentError instead.
  class Error < IOError; end

  # No server confirmed the request. Unless the message says that nothing was sent, it may have taken effect.
  class UnavailableError < Error; end

  # A refusal has followed a try without a response, which may have taken effect. The server itself is available.
  class RefusedResendError < UnavailableError # :nodoc:
    # Returns the result of a resend as the result of the whole call. A finished or canceled batch would also refuse a
    # first try that arrives late, and would accept a duplicate.
    def self.for(result)
      return result if !result.is_a?(RefusedError) || result.is_a?(NoBatchError) || result.is_a?(BatchAbortedError)

      new("a reply was lost, outcome unknown (#{result.message})")
    end
  end

  # The server rejected the request. If that is an enqueue, the message is not stored.
  class RefusedError < Error; end

  # The queue is full or paused, or the server is out of space.
  class QueueFullError < RefusedError; end

  # The body exceeds the server's -max-item-size.
  class TooLargeError < RefusedError; end

  # The user lacks a permission on the queue.
  class PermissionError < RefusedError; end

  # The credentials or TLS settings are missing or wrong.
  class AuthenticationError < RefusedError; end

  # An unfinished batch of that queue already has the name.
  class BatchExistsError < RefusedError; end

  # The batch has finished, or was never opened.
  class NoBatchError < RefusedError; end

  # The batch cannot be closed, because it has been aborted, or cannot be joined, because it has been canceled.
  class BatchAbortedError < RefusedError; end

  # Some messages of a bulk enqueue failed.
  class BulkError < Error
    # For each message in order: its ID, nil for a duplicate, false if its key was taken, or its Error.
    attr_reader :results

    def initialize(results)
      @results = results
      errors = results.grep(Error)
      # A refusal would suggest that the other messages are not stored either.
      main = errors.grep(UnavailableError).first || errors.first
      super("#{errors.size} of #{results.size} messages failed: #{main}")
    end
  end

  # A handler raises this to make its job a dead letter. The recorded reason is the error's cause, if it has one.
  class PermanentError < StandardError; end

  # A handler raises this to run its job again after a delay in seconds, without using an attempt.
  class RetryLater < StandardError
    MAX_DELAY = 10 * 365 * 86_400 # the server's limit
    private_constant :MAX_DELAY

    attr_reader :delay

    def initialize(delay)
      unless delay.is_a?(Numeric) && delay.to_f.positive? && delay <= MAX_DELAY
        raise ArgumentError, "the delay of RetryLater must be a positive number of seconds, at most ten years, " \
                             "not #{delay.inspect}"
      end

      @delay = delay.to_f
      super("retry in #{@delay} s")
    end
  end

  # A handler raises this after it has dealt with a failure itself. The job is removed, and counts as failed.
  # The recorded reason is the error's cause, if it has one.
  class HandledError < StandardError; end

  # The recorded reason of a job that exceeded the worker's timeout.
  class TimeoutError < StandardError; end

  # The ERB of a configuration file has raised. Unlike a wrong setting, that may be temporary: ERB can query a database.
  class ERBError < ArgumentError; end
  private_constant :ERBError
end
