# frozen_string_literal: true

require "concurrent/map"
require "erb"
require_relative "../active_job/queue_adapters/qserver_adapter"
require_relative "admin"
require_relative "backoff"
require_relative "handover"

module Qserver
  # Finds the runs of a recurring job that a later one has superseded. Only the server knows whether it has stored a
  # later run: judging by the schedule would lose the last run before a pause.
  module RecurringBacklog
    CACHE_SECONDS = 5 # short, because a restored server can reuse message IDs
    FAILURE_SECONDS = 30
    private_constant :CACHE_SECONDS, :FAILURE_SECONDS

    # By name: the latest run's message ID, or nil after a failure, and when the entry expires.
    @known = Concurrent::Map.new
    # By name: the message ID of the run in whose favor this process skips earlier ones. With --max-jobs, a process may
    # see only one run, and would always skip it if it did not know that its predecessor had begun to skip.
    @awaited = Handover
    @started = Hash.new(0) # by name: the message ID of the last run that this process did not skip
    @mutex = Mutex.new # guards @awaited and @started

    class << self
      # Returns whether config.qserver.recurring_runs selects the latest run. Raises ArgumentError if it is invalid.
      def latest_only?
        { "all" => false, "latest" => true }.fetch(config.recurring_runs.to_s) do
          raise ArgumentError,
                "config.qserver.recurring_runs: expected :all or :latest, not #{config.recurring_runs.inspect}"
        end
      end

      # Like superseded?, but stops skipping once another run has come due since the skipping began. Behind a lasting
      # backlog, every run is superseded by the time that it is delivered, so none would start otherwise.
      def skip?(url, name, id, &on_error)
        superseded = superseded?(url, name, id, &on_error)
        latest, = @known[name]

        @mutex.synchronize do
          if superseded && latest
            return true if id < @started[name] # another thread has overtaken this one

            @awaited[name] ||= latest
            return true if latest == @awaited[name]
          end

          @awaited[name] = nil
          @started[name] = id
          false
        end
      end

      # Returns whether the recurring job has enqueued a message after the one with this ID. If the server does not
      # tell, it yields the error and returns false.
      def superseded?(url, name, id)
        last, expiry = @known[name]
        if expiry && Backoff.now < expiry
          return false unless last
          return true if last > id
        end

        last = last_id(url, name)
        @known[name] = [last, Backoff.now + CACHE_SECONDS]
        last > id
      rescue ArgumentError, Error => e
        @known[name] = [nil, Backoff.now + FAILURE_SECONDS]
        yield e
        false
      end

      private

      def config = ActiveJob::QueueAdapters::QserverAdapter.config

      def last_id(url, name)
        admin = Admin.new(url, config.admin, ca: config.admin_ca)
        admin.verify { |error| raise error if error.is_a?(UnavailableError) }
        admin.request("GET", "cron/#{ERB::Util.url_encode(name)}")["last_id"].to_i
      end
    end
  end
end
