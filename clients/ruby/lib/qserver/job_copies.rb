# frozen_string_literal: true

require "concurrent/map"
require "digest/sha2"
require_relative "error_report"
require_relative "errors"
require_relative "uniqueness_lock"
require_relative "withheld_retry"

module Qserver
  # Follows the copies of itself that a running ActiveJob job enqueues: its retries and continuations.
  class JobCopies
    # By job ID and token. A job holds only the token, which survives dup and does not keep it from being marshaled.
    RUNNING = Concurrent::Map.new
    private_constant :RUNNING

    # Returns nil unless the job is running in this process, or is a copy of such a job.
    def self.of(job)
      execution = Thread.current.thread_variable_get(:qserver_execution)
      return execution.copies if execution && execution.job_id == job.job_id

      token = job.instance_variable_get(:@qserver_token)
      RUNNING[[job.job_id, token]] if token
    end

    # Reports whether this thread runs a job that has lost its reservation.
    def self.original_lost? = !!Thread.current.thread_variable_get(:qserver_execution)&.copies&.original&.lost?

    attr_reader :original

    # client is the one that has reserved the original. A job class's adapter may use another server.
    def initialize(original, client, lease)
      @original = original
      @client = client
      @lease = lease
      @mutex = Mutex.new # keeps the job's threads from withholding two retries, or one after its return
    end

    def attach(job)
      @key ||= [job.job_id, Object.new]
      job.instance_variable_set(:@qserver_token, @key.last)
      RUNNING[@key] = self
    end

    # Must be called when the job has returned.
    def detach
      @mutex.synchronize { @returned = true }
      RUNNING.delete(@key)
    end

    # Leaves a WithheldRetry to the worker, and returns whether it did. It replaces the run's earlier retry, unless it
    # has other arguments, which make it a new job.
    def withhold(withheld)
      @mutex.synchronize do
        return false if @returned || (withheld_retry && withheld_retry.arguments != withheld.arguments)

        original.reservation.withheld_retry = withheld
      end
      true
    end

    # url is that of the retry's adapter.
    def same_queue?(queue, url)
      queue == original.queue && url.hosts.sort == @client.url.hosts.sort && url.prefix == @client.url.prefix
    end

    # Asks the server whether the reservation has ended. It is false without an answer, and once the worker may have
    # ended the reservation itself.
    def lost?
      @client.extend_lease(original, @lease) unless @returned || original.lost?
      original.lost? && !@returned
    rescue Error
      false
    end

    # Asks the server whether the job was canceled, unless it has said so before. It is false without an answer.
    def canceled?
      @client.canceled?(original, @lease)
    rescue Error
      false
    end

    # Reports whether the caller is an ensure clause of the job's thread, which is being killed. The job gets no ack.
    def killed?
      Thread.current.status == "aborting" && equal?(Thread.current.thread_variable_get(:qserver_execution)&.copies)
    end

    # A job that has lost its reservation is delivered again, or was canceled.
    def drop?(copy)
      note_attempt
      return false unless lost?

      drop(copy)
      true
    end

    def drop(copy, reason = "it was canceled, or its lease has ended")
      copy.logger&.info("qserver: #{copy.class} #{copy.job_id} was not enqueued again: #{reason}")
      UniquenessLock.release_unsent(copy)
    rescue StandardError => e
      ErrorReport.call(e) # the lock expires by itself
    end

    # Returns a dedup ID that the next delivery repeats, in case this one ends between the copy and the ack. A
    # retry in place keeps the message's ID, so only the body tells its copies from those of the previous run.
    def next_dedup
      @count = @count.to_i + 1
      "retry-#{original.id}-#{original.enqueued_ms}-#{Digest::SHA256.hexdigest(original.body)[0, 16]}-#{@count}"
    end

    def note_attempt = @attempted = true
    def attempted? = !!@attempted
    def note_stored = @stored = true
    def stored? = !!(@stored || withheld_retry)

    # Reports whether a copy runs even if the job now fails.
    def outlive_failure? = !!@stored || withheld_retry&.needs_success? == false

    private

    def withheld_retry = original.reservation.withheld_retry
  end
end
