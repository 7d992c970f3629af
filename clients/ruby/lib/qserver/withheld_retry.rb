# frozen_string_literal: true

require_relative "errors"
require_relative "refused_retry"

module Qserver
  # A retry that a running ActiveJob job has enqueued. It is withheld until the job has returned, so that the two never
  # overlap. ActiveJobWorker then sends it instead of the ack, which keeps the message's ID, key and place in its group.
  class WithheldRetry
    # snapshot is that of QserverAdapter. The block stores it as a new message, and returns as Client#enqueue does.
    def initialize(copies, snapshot, &store)
      @copies = copies
      @snapshot = snapshot
      @store = store
    end

    # Makes the original message the retry. error is empty unless the job has failed. Returns false if the server
    # refuses, as one before 2.0 does, or if the reservation has ended.
    def send_in_place(client, error)
      delay = @snapshot.due.to_f - Time.now.to_f
      client.retry_in_place(@copies.original, @snapshot.body, error: error, delay: (delay if delay.positive?),
                                                              priority: @snapshot.priority)
    rescue RefusedError
      false
    end

    # Enqueues the retry as a new message, or raises. Returns false if it is dropped, as after a cancellation.
    def send_copy
      return false if @copies.drop?(@snapshot.job)
      return true unless @store.call == false

      @copies.drop(@snapshot.job, "its batch was canceled")
      false
    end

    # Returns the RefusedRetry for an error of send_copy.
    def refused(refusal) = RefusedRetry.new(@snapshot.job, refusal, due: @snapshot.due)
  end
end
