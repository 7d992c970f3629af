# frozen_string_literal: true

require "securerandom"
require_relative "backoff"

module Qserver
  class Pool
    # Remembers which address leads the cluster, because a follower has to relay every command, and decides when to ask
    # again. Several pools can share it. No thread waits for another's question, so a fork needs no special care.
    class LeaderFinder
      PAUSES = (1..60) # seconds between searches that find no leader
      CHECK_INTERVAL = 1 # seconds between questions about late responses

      @shared = {}
      @shared_mutex = Mutex.new

      # Returns the finder that this process's workers and adapters use for the URL's hosts, login and TLS settings. A
      # client with wrong settings thus pauses no other's finder. The key holds only a hash, to hide the password.
      def self.shared(url)
        settings = [url.tls?, *%i[user password ca cert key].map { |name| url[name] }]
        @shared_mutex.synchronize { @shared[[url.hosts, settings.hash]] ||= new }
      end

      # The server that a new connection or a search tries first, or nil.
      attr_reader :leader

      def initialize
        @mutex = Mutex.new # guards all changes
        @pause = @search_at = @check_at = 0
        @steps_done = [] # by an unfinished search
      end

      # Records what a new connection was told. Any news ends the pause.
      def note(connection)
        @mutex.synchronize do
          next if connection.follower? && connection.leader_name == @leader_name

          @leader = (connection.server if connection.leader?)
          @leader_name = connection.leader_name
          @pause = @search_at = 0
        end
      end

      # A new connection does not search, so that a script or a forked child never pays for that.
      def search_due?(connection) = Backoff.now >= [@search_at, connection.asked_at + PAUSES.begin].max

      # Returns a connection to the leader, or nil. It yields each server to ask, and the block returns a connection if
      # that leads. No step begins after the short timeout: the next search takes those that are left.
      def search(follower, servers)
        done = begin_search(follower) or return
        deadline = Backoff.now + Servers::SHORT_TIMEOUT
        hosts = servers.search_order(@leader) - done
        found = left = nil
        until found || hosts.empty? || Backoff.now >= deadline
          # A question follows even a late lookup, or a slow resolver would keep every search from asking.
          left ||= servers.look_up(hosts.first, follower.server, Servers::SHORT_TIMEOUT) - done
          server = left.delete(@leader) || left.shift
          found = yield(server) if server
          done << server if server
          next if left.any?

          done << hosts.shift
          left = nil
        end

        end_search(found, found || hosts.empty? ? [] : done)
      end

      # Reports whether another leader has been named since the connection asked. The block gets a name from another
      # server, or nil, and all late connections share that answer.
      def replaced?(connection)
        now = Backoff.now
        if @mutex.synchronize { @check_at = now + CHECK_INTERVAL if now >= @check_at }
          answer = [yield, now]
          @mutex.synchronize { @answer = answer }
        end

        name, asked_at = @answer
        !name.nil? && asked_at > connection.asked_at && name != connection.leader_name
      end

      private

      # Returns the steps to skip, if a search is due. The pause begins first, so that one of many threads pays for a
      # dead host. Kernel#rand would give the same pause to all processes of an application that calls srand.
      def begin_search(follower)
        @mutex.synchronize do
          next unless search_due?(follower)

          @pause = (@pause * 2).clamp(PAUSES)
          @search_at = Backoff.now + (@pause * SecureRandom.random_number(0.75..1.0))
          @steps_done - [@leader, @leader&.host]
        end
      end

      def end_search(found, steps_done)
        note(found) if found
        @mutex.synchronize do
          @leader = nil unless found
          @steps_done = steps_done
        end
        found
      end
    end
  end
end
