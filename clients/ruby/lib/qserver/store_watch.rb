# frozen_string_literal: true

require "concurrent/map"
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
    MINUTE = 60
    # A store that has refused. Its waiter, a thread, keeps that verdict fresh until it lapses.
    Outage = Struct.new(:store, :lapses_at, :waiter)

    # hint is a WaitingHint. The block receives the lines for the log.
    def initialize(hint, &log)
      @hint = hint
      @log = log
      @mutex = Mutex.new # is held during a check, so neither a success nor a known outage waits for it
      @outages = Concurrent::Map.new # by word
      @ended_at = Concurrent::Map.new # by word: when its last outage ended
      @passed_at = Hash.new(-Float::INFINITY) # by word: when the store last passed a check for a job that waits
      @paused_for = nil # a word
      @pause = @succeeded_at = 0
      @checked_at = @paused_at = @resume_at = @logged_at = -Float::INFINITY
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
    end

    # Returns the word of the store whose outage a job has met, even if that is over by now, or else nil. noted is the
    # word in the job's note, if it has one.
    def outage(error, started_at, noted = nil)
      @mutex.synchronize do
        next @paused_for if paused?

        check(causes(error), started_at, noted) || @ended_at.keys.find { |word| @ended_at[word] > started_at }
      end
    end

    # Returns whether to release the job of this GiveBack without running it.
    def pass_over?(give_back)
      return false unless give_back.waits?(@succeeded_at)

      word = give_back.store
      outage = @outages[word] || @mutex.synchronize { @outages[word] || check_needed(word) }
      outage&.lapses_at = [outage.lapses_at, Backoff.now + MINUTE].max
      !outage.nil?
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

    # Returns the word of a store that is down or has just recovered, or nil. A recent check stands only for errors that
    # have proved harmless. Otherwise it could hide the start of an outage.
    def check(causes, started_at, noted)
      kind = [causes.last.class, RedisStore.code(causes.last) || DatabaseStore.code(causes.last), noted]
      @harmless.delete_if { |_, time| Backoff.now - time > MINUTE }
      return if Backoff.now - @checked_at < 1 && @harmless.key?(kind)

      stores = in_use(causes) + needed(noted)
      stores.each do |store|
        reason = ask { store.refusal } or next
        next if store.word == DatabaseStore::WORD && store.offer_connection(causes) && !ask { store.pooled_refusal }

        pause(store, reason, started_at)
        return store.word
      end

      # A known outage has either just ended, or it does not affect this job, as when Redis is merely full.
      ended = stores.filter_map { |store| @outages[store.word]&.store }.find { |store| !ask { store.refusal } }
      @harmless[kind] = @checked_at = Backoff.now unless ended
      ended&.word
    end

    # Returns the Outage of the store that a job is waiting for, or nil if that store works.
    def check_needed(word)
      return if Backoff.now - @passed_at[word] < 1

      needed(word).each do |store|
        reason = ask { store.refusal } or next
        return watch(store, reason, "the jobs that need it wait")
      end
      @passed_at[word] = Backoff.now
      nil
    end

    def in_use(causes)
      @redis_addresses ||= RedisStore.configured_addresses # the application may load the gem late
      stores = @redis_addresses ? RedisStore.in_use(causes, @redis_addresses) : []
      @database&.in_use?(causes) ? [@database, *stores] : stores
    end

    # Returns the stores that a note's word stands for. They must accept writes, even if this process has not used them.
    def needed(word)
      case word
      when DatabaseStore::WORD then [@database&.needed].compact
      when RedisStore::WORD then RedisStore.needed
      else []
      end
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
      @paused_for = store.word
      watch(store, reason, "the worker pauses between jobs").lapses_at = @resume_at + MINUTE
    end

    # Records that the store has refused, and returns its Outage.
    def watch(store, reason, consequence)
      @harmless.clear
      outage = @outages.compute_if_absent(store.word) { Outage.new(store, Backoff.now + MINUTE) }
      outage.store = store
      outage.waiter ||= Thread.new { wait(outage) }

      if Backoff.now - @logged_at >= MINUTE
        @logged_at = Backoff.now
        @log.call("#{store.name} does not accept writes (#{reason}), so #{consequence} until it does")
      end
      outage
    end

    # Probes the store until it works. The verdict may be wrong, so it also lapses a minute after its last use.
    def wait(outage)
      word = outage.store.word
      works = false
      until works || Backoff.now > outage.lapses_at
        (@pause.zero? ? @hint.withdraw : @hint.announce(word)) if word == @paused_for
        sleep rand(0.5..1.0)
        works = ask { outage.store.refusal }.nil?
      end

      @hint.withdraw if word == @paused_for
      ask { @database.drop_idle_connections } if works && word == DatabaseStore::WORD # Redis clients reconnect
      logged = @logged_at > @ended_at.fetch(word, -Float::INFINITY)
      @ended_at[word] = Backoff.now
      @log.call("#{outage.store.name} accepts writes again") if works && logged
      @outages.delete(word)
    end
  end
  private_constant :StoreWatch
end
