# frozen_string_literal: true

require "concurrent/map"
require "set"
require_relative "backoff"
require_relative "database_store"
require_relative "redis_store"

module Qserver
  # Decides whether an outage has failed a job, and pauses the worker if so. An application's old queue stopped together
  # with the store in which it lived. qserver keeps delivering, which would use up the backlog. Any check can be wrong,
  # so every pause ends, and GiveBack limits how long a job waits.
  #
  # A store's method refusal returns why it does not accept writes, or nil, and may also raise the reason. Its word
  # names it in hints and in the notes of jobs.
  class StoreWatch
    TIMEOUT = 5 # seconds for one check
    POLL = 0.1 # seconds between looks at a running check
    MINUTE = 60
    # Verdicts are kept by key. That is the store's word, or this for the database if only a note expects writes.
    WRITES = "writes"
    # A store that has refused. Its waiter, a thread, keeps that verdict fresh until it is over or lapses.
    Outage = Struct.new(:key, :store, :reason, :over, :lapses_at, :waiter)

    # hint is a WaitingHint. The block receives the lines for the log.
    def initialize(hint, &log)
      @hint = hint
      @log = log
      @mutex = Mutex.new # is held during a check, so neither a success nor a known outage waits for it
      @outages = Concurrent::Map.new # by key
      @ended_at = Concurrent::Map.new # by key: when its last outage ended
      @passed_at = Hash.new(-Float::INFINITY) # by key: when the store last passed a check for a job that waits
      @paused_for = nil # a word
      @hinted = nil # the key of the outage that has last held up a job, until another job succeeds
      @pause = @succeeded_at = 0
      @checked_at = @paused_at = @resume_at = @logged_at = @pool_due_at = -Float::INFINITY
      @harmless = {} # by kind of error: when a check last found no outage after it
      @redis_addresses = RedisStore.configured_addresses
      @database = DatabaseStore.configured or return

      # If the database accepts writes now and is read-only later, that is not by design, whatever the jobs raise.
      @first_check = Thread.new do
        sleep 1 until @database.in_use?
        ask { @database.refusal }
      end
    end

    def paused? = @outages.key?(@paused_for) && Backoff.now < @resume_at

    def succeeded
      @succeeded_at = Time.now.to_i
      @pause = 0
      @hinted = nil
    end

    # Returns the word of the store whose outage a job has met, even if that is over by now, or else nil.
    def outage(error, started_at, give_back = nil)
      causes = causes(error)
      @mutex.synchronize do
        blamed, others = in_use(causes).partition { |store| store.word == blamed_word(causes) }
        next blamed.find { |store| down?(store, causes) }&.word || @paused_for if paused?

        noted = give_back && key_of(give_back)
        key = check(blamed + others, causes, started_at, noted)
        key ||= (@ended_at.keys - [WRITES] + [noted]).find { |ended| @ended_at.fetch(ended, started_at) > started_at }
        key == WRITES ? DatabaseStore::WORD : key
      end
    end

    # Returns whether the store of this word may be read-only by design, for all that the worker knows.
    def for_reads?(word) = word == DatabaseStore::WORD && !@database&.written?

    # Returns whether to release the job of this GiveBack without running it.
    def pass_over?(give_back)
      return false unless give_back.waits?(@succeeded_at)

      key = key_of(give_back)
      outage = @outages[give_back.store] || @outages[key]
      outage ||= @mutex.synchronize { @outages[key] || (check_noted(key) if Backoff.now - @passed_at[key] >= 1) }
      return false unless outage

      # Busy jobs may never leave the waiter a connection, but this thread is between jobs.
      outage.over = true if Backoff.now >= @pool_due_at && pool_works?(outage.store)
      return false if outage.over

      outage.lapses_at = [outage.lapses_at, Backoff.now + MINUTE].max
      report(outage, "the jobs that need it wait")
      true
    end

    # After a failover, new connections reach the new primary, while the old ones would fail every job. Call this once
    # the job has returned its connection.
    def drop_stale_connections(error)
      ask { @database.drop_idle_connections } if @database&.refused_write?(causes(error))
    end

    def close
      [@first_check, *@outages.values.map(&:waiter)].compact.each(&:kill)
      @hint.withdraw
    end

    private

    def causes(error) = Enumerator.produce(error, &:cause).take_while(&:itself)

    def key_of(give_back) = give_back.expects_writes? && for_reads?(give_back.store) ? WRITES : give_back.store

    def blamed_word(causes)
      return RedisStore::WORD if RedisStore.blamed?(causes)

      DatabaseStore::WORD if causes.any? { |cause| DatabaseStore::ERRORS.match?(cause.class.name) }
    end

    # Returns the key of a store that is down or has just recovered, or nil. A recent check stands only for errors that
    # have proved harmless. Otherwise it could hide the start of an outage.
    def check(stores, causes, started_at, noted)
      kind = [causes.last.class, RedisStore.code(causes.last) || DatabaseStore.code(causes.last), noted]
      @harmless.delete_if { |_, time| Backoff.now - time > MINUTE }
      return if Backoff.now - @checked_at < 1 && @harmless.key?(kind)

      stores.each do |store|
        reason = verdict(store, causes) or next
        pause(store, reason, started_at)
        return store.word
      end
      return noted if noted && check_noted(noted, causes) # without a pause, because a note speaks only for its job

      # A known outage has either just ended, or it does not affect this job, as when Redis is merely full.
      ended = [*stores.map(&:word), *noted].uniq.filter_map { @outages[_1] }.find { |outage| !verdict(outage.store) }
      ended&.over = true
      @harmless[kind] = @checked_at = Backoff.now unless ended
      ended&.key
    end

    # Returns the Outage of the store that a job is waiting for, or nil if that store works.
    def check_noted(key, causes = [])
      needed(key).each do |store|
        reason = verdict(store, causes) or next
        return watch(key, store, reason)
      end
      @passed_at[key] = Backoff.now
      nil
    end

    # Checks the store only if it is not known to be down.
    def down?(store, causes)
      return true if @outages.key?(store.word)

      reason = verdict(store, causes)
      watch(store.word, store, reason) if reason
      !reason.nil?
    end

    # Returns why the store counts as down, or nil.
    def verdict(store, causes = [])
      reason = ask { store.refusal } or return
      reason unless pool_works?(store, causes)
    end

    # Returns whether a connection that the jobs already have overrules the store's refusal. A slow answer postpones
    # the next question of pass_over?, which holds up jobs.
    def pool_works?(store, causes = [])
      return false unless store.word == DatabaseStore::WORD && store.offer_connection(causes)

      began = Backoff.now
      @pool_due_at = began + MINUTE
      works = !ask { store.pooled_refusal }
      @pool_due_at = Backoff.now + 1 + (30 * (Backoff.now - began))
      works
    end

    def in_use(causes)
      @redis_addresses ||= RedisStore.configured_addresses # the application may load the gem late
      stores = @redis_addresses ? RedisStore.in_use(causes, @redis_addresses) : []
      @database&.in_use?(causes) ? [@database, *stores] : stores
    end

    # Returns the stores that a note's key stands for, even if this process has not used them.
    def needed(key)
      case key
      when DatabaseStore::WORD then [@database].compact
      when WRITES then [@database&.expecting_writes].compact
      when RedisStore::WORD then RedisStore.needed
      else []
      end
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

    def pause(store, reason, started_at)
      @pause = (started_at > @paused_at ? @pause * 2 : @pause).clamp(1, MINUTE)
      @paused_at = Backoff.now
      @resume_at = @paused_at + @pause
      @paused_for = @hinted = store.word
      outage = watch(store.word, store, reason)
      outage.lapses_at = @resume_at + MINUTE
      report(outage, "the worker pauses between jobs")
    end

    # Records that the store has refused, and returns its Outage.
    def watch(key, store, reason)
      @harmless.clear
      outage = @outages.compute_if_absent(key) { Outage.new(key, store, reason, false, Backoff.now + MINUTE) }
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
      word = outage.store.word
      until outage.over || Backoff.now > outage.lapses_at
        @hint.announce(word) if @hinted == outage.key
        @hint.withdraw unless @hinted
        sleep rand(0.5..1.0)
        reason = verdict(outage.store)
        reason ? outage.reason = reason : outage.over = true
      end

      @hint.withdraw # the waiter of another outage renews its own
      # Redis clients reconnect by themselves. A database's connections stay if it refuses new ones.
      ask { @database.drop_idle_connections unless outage.store.refusal } if outage.over && word == DatabaseStore::WORD
      logged = @logged_at > @ended_at.fetch(outage.key, -Float::INFINITY)
      @ended_at[outage.key] = Backoff.now
      @log.call("#{outage.store.name} accepts writes again") if outage.over && logged
      @outages.delete(outage.key)
    end
  end
  private_constant :StoreWatch
end
