# frozen_string_literal: true

require_relative "backoff"
require_relative "errors"

module Qserver
  class Pool
    # Remembers which servers have refused the login. It is safe across threads.
    class Refusals
      # The seconds for which a server that has refused the login gets no other. A wrong login takes a second, and many
      # of them make the server throttle this machine's logins.
      MEMORY = 10

      def initialize
        @mutex = Mutex.new # guards @by_server
        @by_server = {} # the error's message, and when to ask again
      end

      # Runs a block that logs in, or raises the server's recent refusal again.
      def guard(server)
        recall(server)
        begin
          yield
        rescue AuthenticationError => e
          refusal = e
          raise
        ensure
          @mutex.synchronize { refusal ? remember_locked(server, refusal.message) : @by_server.delete(server) }
        end
      end

      # Makes the next call ask every server again.
      def forget = @mutex.synchronize { @by_server.clear }

      private

      def recall(server)
        @mutex.synchronize do
          message, ask_at = @by_server[server]
          next unless message
          raise AuthenticationError, message if Backoff.now < ask_at

          remember_locked(server, message) # so that concurrent calls do not all ask again
        end
      end

      def remember_locked(server, message) = @by_server[server] = [message, Backoff.now + MEMORY]
    end
  end
end
