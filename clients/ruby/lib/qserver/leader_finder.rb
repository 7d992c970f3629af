# frozen_string_literal: true

require "securerandom"
require_relative "backoff"

module Qserver
  class Pool
    # Learns which of the URL's addresses leads their cluster, because a follower has to relay every command. It
    # searches on a thread of its own, which exists only for that search. Several pools can share it.
    class LeaderFinder
      CALLS = 100 # before a search, so that short-lived programs do not pay for one
      SEARCH_SPREAD = 2.0 # seconds over which the clients of a cluster spread their searches
      MOVE_SPREAD = 1.0 # seconds over which the connections spread their moves
      PAUSES = (1..60) # seconds between searches that find no leader
      # The result of one search. Connections tell results apart by identity.
      Leader = Struct.new(:server, :found_at)

      @shared = {}
      @shared_mutex = Mutex.new

      # Returns the finder that this process's workers and adapters use for the URL's hosts, login and TLS settings. A
      # client with wrong settings thus resets no other's finder. The key holds only a hash, to hide the password.
      def self.shared(url)
        settings = [url.tls?, *%i[user password ca cert key].map { |name| url[name] }]
        @shared_mutex.synchronize { @shared[[url.hosts, settings.hash]] ||= new }
      end

      def initialize
        @mutex = Mutex.new # guards all changes
        reset
      end

      # Returns the Leader that a new connection tries first, or nil. A forked process must open a connection before it
      # can make a call, so this is the only place that has to notice a fork.
      def leader
        reset unless @pid == Process.pid
        @leader
      end

      def leader_known? = !@leader.nil?

      # Counts a round trip to the server, and starts a search through the pool when one is due.
      def note_success(pool, server)
        return if @calls >= CALLS

        @mutex.synchronize do
          @calls += 1
          start_locked(pool, server) if @calls == CALLS && pool.servers.several?(server)
        end
      end

      # Ends a running search, without waiting for its thread, and forgets the leader. Every failure of a call's
      # connection must cause this, because a change of leader shows only in that it closes all connections.
      def reset = @mutex.synchronize { reset_locked }

      # Reports whether it is time for a connection, which the caller holds, to move to the leader. One that was opened
      # in spite of this leader stays, because a new one would fare no better.
      def move_due?(connection)
        leader = @leader or return false
        unless leader.equal?(connection.leader)
          connection.leader = leader
          connection.move_at = connection.server == leader.server ? nil : leader.found_at + jitter(MOVE_SPREAD)
        end

        !connection.move_at.nil? && Backoff.now >= connection.move_at
      end

      private

      def reset_locked
        @thread&.kill
        @thread = nil
        @pid = Process.pid
        @leader = nil
        @calls = 0
        @pause = 0
        @search_at = nil
      end

      def start_locked(pool, server)
        delay = @search_at ? [@search_at - Backoff.now, 0].max : jitter(SEARCH_SPREAD)
        @thread = Thread.new do
          # A thread inherits its creator's interrupt mask, which could keep a reset or an exit from ending it.
          Thread.handle_interrupt(Object => :immediate) do
            sleep(delay)
            conclude(search(pool, server))
          end
        end
        @thread.name = "qserver leader search"
        @thread.thread_variable_set(:fork_safe, true) # Puma and the supervisor warn of other threads before a fork
      rescue ThreadError
        postpone_locked # the call has succeeded, so it must not raise
      end

      # Returns the leader's address, :pointless if there is no cluster or no choice, or :not_found.
      def search(pool, in_use)
        errors = {}
        asked = 0
        pool.servers.candidates(in_use, errors).each do |server|
          asked += 1
          role = pool.role_of(server)
          return server if role == "leader"
          return :pointless if role.nil? && server == in_use
        rescue StandardError
          next
        end
        asked == 1 && errors.empty? ? :pointless : :not_found
      rescue StandardError
        :not_found # a resolver that the application has replaced can raise anything
      end

      def conclude(result)
        @mutex.synchronize do
          next unless @thread == Thread.current # a reset has made the result stale

          @thread = nil
          case result
          when :not_found then postpone_locked
          when Servers::Server then @leader = Leader.new(result, Backoff.now)
          end
        end
      end

      # The next search needs both a pause and further calls, so an idle client does not search.
      def postpone_locked
        @pause = (@pause * 2).clamp(PAUSES)
        @search_at = Backoff.now + @pause
        @calls = 0
      end

      # Kernel#rand would give the same times to all processes of an application that calls srand.
      def jitter(seconds) = SecureRandom.random_number(seconds)
    end
  end
end
