# frozen_string_literal: true

require_relative "backoff"
require_relative "database_store"
require_relative "redis_store"

module Qserver
  # Decides whether an outage has failed a job, and pauses the worker if so. An application's old queue stopped together
  # with the store in which it lived. qserver keeps delivering, which would use up the backlog. Any check can be wrong,
  # so every pause ends, and a job that keeps failing among healthy ones runs out of excuses.
  #
  # A store's method refusal returns why it does not accept writes, or nil, and may also raise the reason.
  class StoreWatch
    TIMEOUT = 5 # seconds for one check
    MINUTE = 60
    DELAYS = [4, 20, 100, 500, 2500].freeze # seconds until a job returns, by the number of its excuses
    MAX_JOBS = 10_000 # whose excuses are counted

    # hint is a WaitingHint. The block receives the lines for the log.
    def initialize(hint, &log)
      @hint = hint
      @log = log
      @mutex = Mutex.new # guards all but what succeeded changes
      @refusing = nil # the store, during a known outage
      @pause = @successes = 0
      @checked_at = @paused_at = @resume_at = @ended_at = @logged_at = -Float::INFINITY
      @harmless = {} # by kind of error: when a check last found no outage after it
      @excuses = {} # by job: their number, @successes at its last failure, and @paused_at when it was passed over
      @redis_addresses = RedisStore.configured_addresses
      @database = DatabaseStore.configured or return

      # If the database accepts writes now and is read-only later, that is not by design, whatever the jobs raise.
      @first_check = Thread.new do
        sleep 1 until @database.in_use?
        ask { @database.refusal }
      end
    end

    def paused? = !@refusing.nil? && Backoff.now < @resume_at

    def succeeded
      @successes += 1
      @pause = 0
    end

    # Returns whether a job that has raised the error has met an outage, even one that is over by now.
    def outage?(error, started_at)
      @mutex.synchronize do
        check(causes(error), started_at) unless paused?
        !@refusing.nil? || @ended_at > started_at
      end
    end

    # Returns the seconds after which a job that has met an outage is to return, or nil if it must use an attempt.
    def excuse(id)
      @mutex.synchronize do
        count, successes = @excuses.delete(id)
        counts = successes != @successes
        count = count.to_i + 1 if counts
        @excuses[id] = [count, @successes]
        @excuses.shift if @excuses.size > MAX_JOBS

        DELAYS.fetch(count - 1) { DELAYS.last unless counts }
      end
    end

    # Returns nil, except once after each pause for a job that has been given back since the last success. Otherwise a
    # few such jobs in an earlier queue would be the only ones tried. It takes no lock, because a check may hold that.
    def pass_over(id)
      record = @refusing && @excuses[id]
      record[2] = @paused_at if record && record[1] == @successes && record[2] != @paused_at
    end

    # After a failover, new connections reach the new primary, while the old ones would fail every job. Call this once
    # the job has returned its connection.
    def drop_stale_connections(error)
      ask { @database.drop_idle_connections } if @database&.refused_write?(causes(error))
    end

    def close
      [@first_check, @waiter].compact.each(&:kill)
      @hint.withdraw
    end

    private

    def causes(error) = Enumerator.produce(error, &:cause).take_while(&:itself)

    # A recent check stands only for errors that have proved harmless. Otherwise it could hide the start of an outage.
    def check(causes, started_at)
      kind = [causes.last.class, RedisStore.code(causes.last) || DatabaseStore.code(causes.last)]
      @harmless.delete_if { |_, time| Backoff.now - time > MINUTE }
      return if Backoff.now - @checked_at < 1 && @harmless.key?(kind)

      @redis_addresses ||= RedisStore.configured_addresses # the application may load the gem late
      stores = @redis_addresses ? RedisStore.in_use(causes, @redis_addresses) : []
      stores.unshift(@database) if @database&.in_use?(causes)
      stores.each do |store|
        reason = ask { store.refusal } or next
        next if store.equal?(@database) && store.offer_connection(causes) && !ask { store.pooled_refusal }

        return pause(store, reason, started_at)
      end
      @harmless[kind] = @checked_at = Backoff.now
    end

    # The drivers' own timeouts do not cover every step, so the check runs in a thread that can be abandoned. While jobs
    # compute, each of its steps waits for the global VM lock. So does each short join, which extends the limit alike.
    def ask
      thread = Thread.new do
        yield
      rescue NameError, ArgumentError, ScriptError
        nil # the check does not suit this driver, which says nothing about the store
      rescue StandardError => e
        "#{e.class}: #{e.message.scrub.strip[/.*/]}"
      end
      (TIMEOUT * 10).times.any? { thread.join(0.1) } ? thread.value : "no answer within #{TIMEOUT} seconds"
    ensure
      thread&.kill
    end

    def pause(store, reason, started_at)
      @pause = (started_at > @paused_at ? @pause * 2 : @pause).clamp(1, MINUTE)
      @paused_at = Backoff.now
      @resume_at = @paused_at + @pause
      @harmless.clear

      begins = @refusing.nil?
      @refusing = store
      @waiter = Thread.new { wait } if begins
      return if @paused_at - @logged_at < MINUTE

      @logged_at = @paused_at
      @log.call("#{store.name} does not accept writes (#{reason}), so the worker pauses between jobs until it does")
    end

    # Probes the store until it works. The verdict may be wrong, so it also lapses a minute after the last pause.
    def wait
      works = false
      until works || Backoff.now > @resume_at + MINUTE
        @pause.zero? ? @hint.withdraw : @hint.announce(@refusing.word)
        sleep rand(0.5..1.0)
        works = ask { @refusing.refusal }.nil?
      end

      @hint.withdraw
      ask { @database.drop_idle_connections } if works && @refusing.equal?(@database) # Redis clients reconnect
      @mutex.synchronize do
        @log.call("#{@refusing.name} accepts writes again") if works && @logged_at > @ended_at
        @refusing = nil
        @ended_at = Backoff.now
      end
    end
  end
  private_constant :StoreWatch
end
