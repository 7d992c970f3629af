# frozen_string_literal: true

require "json"
require_relative "errors"
require_relative "refused_retry"

module Qserver
  # A retry that a running ActiveJob job has enqueued. It is withheld until the job has ended, so that the two never
  # overlap. ActiveJobWorker then sends it instead of the ack.
  class WithheldRetry
    # Its cause has kept the retry from being stored.
    class Refused < StandardError; end

    # snapshot is that of QserverAdapter. A retry into another queue has a block, which stores it there. Any other
    # rewrites the job's message.
    def initialize(copies, snapshot, in_transaction:, &move)
      @copies = copies
      @snapshot = snapshot
      @in_transaction = in_transaction
      @move = move
    end

    def arguments = JSON.parse(@snapshot.body)["arguments"]

    # Returns whether it would skip work if it replaced a run that has failed.
    def needs_success? = @in_transaction || arguments != JSON.parse(@copies.original.body)["arguments"]

    # Puts the retry in the job's place, and may be repeated. reason is empty unless the job has failed. Returns false
    # if the reservation is lost. The server then delivers the job again, unless it was canceled.
    def replace(client, job, reason, lease)
      replaced = @move ? move(client, job, reason, lease) : rewrite(client, job, reason)
      @copies.drop(@snapshot.job) unless replaced || @stored
      replaced
    end

    def abandon = @copies.drop(@snapshot.job, "it has failed since")
    def refused(refusal) = RefusedRetry.new(@snapshot.job, refusal, due: @snapshot.due)

    private

    def rewrite(client, job, reason)
      delay = @snapshot.due.to_f - Time.now.to_f
      client.retry_in_place(job, @snapshot.body, error: reason, delay: (delay if delay.positive?),
                                                 priority: @snapshot.priority)
    rescue RefusedError
      raise Refused
    end

    def move(client, job, reason, lease)
      return false unless @stored || client.extend_lease(job, lease)

      begin
        @stored ||= @move.call != false
      rescue StandardError
        raise Refused
      end
      reason.empty? ? client.ack(job) : client.ack_failed(job, reason)
    end
  end
end
