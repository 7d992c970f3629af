# frozen_string_literal: true

require "concurrent/map"
require_relative "backoff"
require_relative "database_store"
require_relative "redis_store"

module Qserver
  # Finds out whether a job has failed because of an outage, and knows when that outage is over. An application's old
  # queue stopped together with the store in which it lived. qserver keeps delivering, which would use up the backlog.
  #
  # A store has a name. Its method refusal returns why it does not accept writes, or nil, and may also raise the reason.
  class StoreWatch
    TIMEOUT = 5 # seconds for one check
    PROMPT = 1 # seconds within which a store that is up refuses a connection
    MAX_PAUSE = 1 # seconds between checks
    REMINDER = 60 # seconds between log lines
    MAX_EXCUSES = 5 # for one message
    MAX_MESSAGES = 1000 # whose excuses are counted

    # The number of outages that have ended.
    attr_reader :recoveries

    # The block receives the lines for the log.
    def initialize(&log)
      @log = log
      @database = DatabaseStore.new
      @recoveries = 0
      @mutex = Mutex.new # guards @checked_at and changes of @waiter
      @checked_at = 0
      @excuses = Concurrent::Map.new # by message ID
      RedisStore.track
    end

    # Checks the database once, in the background, when the jobs have begun to use it. If it is read-only later, that
    # is then known not to be by design, whatever the jobs raise.
    def start
      return unless defined?(::ActiveRecord::Base)

      @first_check = Thread.new do
        sleep MAX_PAUSE until @database.in_use?
        ask(@database)
      end
    end

    # Returns whether an outage is known. It asks no store.
    def down? = !@waiter.nil? && @waiter.alive?

    # Returns whether a store refuses writes, after a job has raised the error. Threads can share one check.
    def check(error)
      @database.note_failure(error)
      failed_at = Backoff.now
      known = @recoveries

      @mutex.synchronize do
        look_for_outage unless down? || @checked_at > failed_at
        down? || @recoveries != known
      end
    end

    # After a failover, new connections reach the new primary, while the old ones would fail every job. Call this once
    # the job has returned its connection.
    def drop_stale_connections(error)
      @database.drop_connections if @database.refused_write?(error)
    end

    # Notes that the message goes back without using an attempt.
    def excuse(id)
      @excuses.clear if @excuses.size >= MAX_MESSAGES
      @excuses.compute(id) { |count| count.to_i + 1 }
    end

    # Returns whether the message has met so many outages that it may be their cause, for example by filling Redis.
    def suspect?(id) = @excuses.fetch(id, 0) >= MAX_EXCUSES

    def close = [@first_check, @waiter].compact.each(&:kill)

    private

    def look_for_outage
      started = Backoff.now
      store, reason = first_refusal

      # The process itself may hold the last connections that a healthy database allows.
      if store.equal?(@database) && Backoff.now - started < PROMPT && @database.drop_connections
        sleep 0.1 # the database frees them in the background
        store, reason = first_refusal
      end

      @waiter = Thread.new { wait(store, reason) } if store
      @checked_at = started
    end

    # Returns the first store that refuses writes and its reason, or nil.
    def first_refusal
      [@database, *RedisStore.in_use].each do |store|
        reason = ask(store)
        return [store, reason] if reason
      end
      nil
    end

    # The drivers' own timeouts do not cover every step, so the check runs in a thread that can be abandoned.
    def ask(store)
      thread = Thread.new do
        store.refusal
      rescue NameError, ArgumentError, ScriptError
        nil # the check does not suit this driver, which says nothing about the store
      rescue StandardError => e
        "#{e.class}: #{e.message.scrub.strip[/.*/]}"
      end
      thread.join(TIMEOUT) ? thread.value : "no answer within #{TIMEOUT} seconds"
    ensure
      thread&.kill
    end

    def wait(store, reason)
      pause = 0.05
      remind_at = 0

      while reason
        if Backoff.now >= remind_at
          @log.call("#{store.name} does not accept writes (#{reason}), so the worker takes no jobs until it does")
          remind_at = Backoff.now + REMINDER
        end

        pause = [pause * 2, MAX_PAUSE].min
        sleep(pause * rand(0.5..1.0))
        store.drop_connections
        reason = ask(store)
      end

      store.drop_connections
      @recoveries += 1
      @log.call("#{store.name} accepts writes again")
    end
  end
  private_constant :StoreWatch
end
