# frozen_string_literal: true

require "json"
require_relative "protocol"

module Qserver
  # A retry that ActiveJob could not enqueue, so that the original message must take its place. That message's body
  # still has the old counts of executions. The new ones therefore travel in its failure reason, which the server
  # returns with the next delivery.
  class RefusedRetry
    COUNTS = /\ARetryRefused: .*\nCounts: (\{.*\})$/
    private_constant :COUNTS

    # Returns the fields that replace those in the job's body. After a redrive there are none.
    def self.counts(job)
      match = COUNTS.match(job.previous_error) if job.attempt > 1
      match ? JSON.parse(match[1]) : {}
    rescue JSON::ParserError
      {}
    end

    # The exception for which the job was to be retried, if any.
    attr_accessor :job_error

    def initialize(active_job, refusal, due: active_job.scheduled_at)
      @counts = { executions: active_job.executions, exception_executions: active_job.exception_executions }
      @wait = due.to_f - Time.now.to_f
      @refusal = refusal
    end

    # Returns the longer of the retry's wait and the worker's backoff, or nil for the queue's backoff.
    def backoff(configured) = [@wait, configured].compact.select(&:positive?).max

    # Returns the first two lines of the failure reason.
    def header = "RetryRefused: #{Protocol.reason(@refusal.message).tr("\n", " ")}\nCounts: #{JSON.generate(@counts)}"
  end
end
