# frozen_string_literal: true

require "concurrent/map"
require "set"
require_relative "backoff"
require_relative "blame"
require_relative "database_store"
require_relative "redis_store"

module Qserver
  # Decides whether an outage has failed a job, and pauses the worker if so. An application's old queue stopped together
  # with the store in which it lived. qserver keeps delivering, which would use up the backlog. Any check can be wrong,
  # so every pause ends, and GiveBack limits how long a job waits.
  #
  # A store's method refusal(writes) returns why it does not work, or nil, and may also raise the reason. A read-only
  # store works unless writes is true.
  class StoreWatch
    TIMEOUT = 5 # seconds for one check
    POLL = 0.1 # seconds between looks at a running check
    MINUTE = 60
    # A store that has refused. Its waiter, a thread, keeps that verdict fresh until it is over or lapses.
    Outage = Struct.new(:word, :writes, :store, :reason, :over, :lapses_at, :waiter) { def key = [word, writes] }

    # hint is a WaitingHint. The block receives the lines for the log.
    def initialize(hint, &log)
      @hint = hint
      @log = log
      @mutex = Mutex.new # is held during a check, so neither a success nor a known outage waits for it
      @outages = Concurrent::Map.new # by key
      @ended_at = Concurrent::Map.new # by word: when its last outage ended
      @passed_at = Hash.new(-Float::INFINITY) # by key: when the store last passed a check for a job that waits
      @paused_for = nil # a key
      @hinted = nil # the key of the outage that has last held up a job, until another job succeeds
      @pause = @succeeded_at = 0
      @paused_at = @resume_at = @logged_at = -Float::INFINITY
      @database = DatabaseStore.configured
    end

    def paused? = @outages.key?(@paused_for) && Backoff.now < @resume_at

    def succeeded
      @succeeded_at = Time.now.to_i
      @pause = 0
      @hinted = nil
    end

    # Returns the error's Blame if the job has met an outage, even one that is over by now, or else nil.
    def outage(error, started_at)
      Blame.all(error).find do |blame|
        store = store_for(blame.word, blame.cause)
        store && @mutex.synchronize { met_outage?(store, blame, started_at) }
      end
    end

    # Returns whether to release the job of this GiveBack without running it.
    def pass_over?(give_back)
      return false unless give_back.waits?(@succeeded_at)

      key = [give_back.store, give_back.writes?]
      outage = known(*key) || @mutex.synchronize { known(*key) || check_noted(*key) }
      return false if !outage || outage.over

      outage.lapses_at = [outage.lapses_at, Backoff.now + MINUTE].max
      report(outage, "the jobs that need it wait")
      true
    end

    # After a failover, new connections reach the new primary, while the old ones would fail every job. Call this once
    # the job has returned its connection.
    def drop_stale_connections(error)
      ask { @database&.drop_idle_connections } if Blame.all(error).any? { _1.word == Blame::DATABASE && _1.writes? }
    end

    def close
      @outages.values.filter_map(&:waiter).each(&:kill)
      @hint.withdraw
    end

    private

    def store_for(word, cause = nil)
      word == Blame::REDIS ? RedisStore.for(cause) : (@database if word == Blame::DATABASE)
    end

    def known(word, writes) = @outages[[word, false]] || @outages[[word, writes]]

    def met_outage?(store, blame, started_at)
      outage = known(blame.word, blame.writes?)
      return true if outage && paused?

      reason = ask { store.refusal(blame.writes?) }
      pause(watch(blame.word, blame.writes?, store, reason), started_at) if reason
      return true if reason || @ended_at.fetch(blame.word, started_at) > started_at
      return true if blame.lost_connection? && ask { store.refusal(true) } # a failover, which needs no pause

      # The waiter may not have noticed the recovery yet.
      outage && !ask { outage.store.refusal(outage.writes) } && (outage.over = true)
    end

    # Returns the Outage of the store that a job is waiting for, or nil if that store works.
    def check_noted(word, writes)
      return if Backoff.now - @passed_at[[word, writes]] < 1

      store = store_for(word)
      reason = store && ask { store.refusal(writes) }
      return watch(word, writes, store, reason) if reason

      @passed_at[[word, writes]] = Backoff.now
      nil
    end

    # The drivers' own timeouts do not cover every step, so the check runs in a thread that can be abandoned.
    def ask
      thread = Thread.new do
        yield
      rescue NameError, ArgumentError, ScriptError
        nil # the check does not suit this driver, which says nothing about the store
      rescue StandardError => e
        "#{e.class}: #{e.message.scrub.strip[/.*/]}"
      end
      finishes?(thread) ? thread.value : "no answer within #{TIMEOUT} seconds"
    ensure
      thread&.kill
    end

    # While jobs compute, each step of a check waits for the global VM lock, and joins return late. That time is not
    # the store's, so the limit counts joins, and starts again whenever the check reaches a new place meanwhile.
    def finishes?(thread)
      places = Set.new
      joins = 0
      while (joins += 1) <= TIMEOUT / POLL
        return true if thread.join(POLL)

        computing = (Thread.list - [Thread.current, thread]).any? { |other| other.status == "run" }
        joins = 0 if places.add?(thread.backtrace) && computing
      end
      !thread.alive?
    end

    def pause(outage, started_at)
      @pause = (started_at > @paused_at ? @pause * 2 : @pause).clamp(1, MINUTE)
      @paused_at = Backoff.now
      @resume_at = @paused_at + @pause
      @paused_for = outage.key
      outage.lapses_at = @resume_at + MINUTE
      report(outage, "the worker pauses between jobs")
    end

    # Records that the store has refused, and returns its Outage.
    def watch(word, writes, store, reason)
      outage = @outages[[word, writes]] ||= Outage.new(word, writes, store, reason, false, Backoff.now + MINUTE)
      outage.store = store
      outage.reason = reason
      outage.over = false
      outage.waiter ||= Thread.new { wait(outage) }
      outage
    end

    # Tells the log, and through the waiter's hint the server, that the outage holds up jobs.
    def report(outage, consequence)
      @hinted = outage.key
      return if Backoff.now - @logged_at < MINUTE

      @logged_at = Backoff.now
      @log.call("#{outage.store.name} does not accept writes (#{outage.reason}), so #{consequence} until it does")
    end

    # Probes the store until it works. The verdict may be wrong, so it also lapses a minute after its last use.
    def wait(outage)
      until outage.over || Backoff.now > outage.lapses_at
        @hint.announce(outage.word) if @hinted == outage.key
        @hint.withdraw unless @hinted
        sleep rand(0.5..1.0)
        reason = ask { outage.store.refusal(outage.writes) }
        reason ? outage.reason = reason : outage.over = true
      end

      @hint.withdraw # the waiter of another outage renews its own
      ask { @database.drop_idle_connections } if outage.over && outage.word == Blame::DATABASE # Redis clients reconnect
      logged = @logged_at > @ended_at.fetch(outage.word, -Float::INFINITY)
      @ended_at[outage.word] = Backoff.now
      @log.call("#{outage.store.name} accepts writes again") if outage.over && logged
      @outages.delete(outage.key)
    end
  end
  private_constant :StoreWatch
end
