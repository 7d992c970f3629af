# frozen_string_literal: true

module Qserver
  # Makes the server refuse a run of a recurring task while an earlier run is ready, because that one will do the same
  # work.
  #
  # A run is enqueued with a unique job key. It keeps that key while it runs or waits for a retry, which must not block
  # the next run, so each task has several keys. Replacing the earlier run instead would cancel its retries.
  module RunCoalescing
    KEYS = 4 # per task; if all are taken, the run is enqueued without one
    private_constant :KEYS

    class << self
      # Marks the job as a run of the recurring job with this name.
      def mark(job, name) = job.instance_variable_set(:@qserver_recurring_name, name)

      # Returns the name that the job was marked with, or nil.
      def name_of(job) = job.instance_variable_get(:@qserver_recurring_name)

      # Returns a marked job's options for Client#enqueue: the key of a ready run, or else a free key.
      def options(job, client)
        keys = Array.new(KEYS) { |number| "#{name_of(job)}:#{number}" }
        states = keys.to_h { |key| [key, client.key_state(job.queue_name, key)] }
        chosen = states.key(:ready) || states.key(nil)
        chosen ? { key: chosen, unique: true } : {}
      end
    end
  end
end
