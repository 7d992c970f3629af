# frozen_string_literal: true

require "socket"
require_relative "backoff"

module Qserver
  class Servers
    # Looks up host names, and remembers the latest addresses of each for the whole process. Most Rubies ignore the
    # timeout of getaddrinfo, so a lookup that the caller can do without runs in a thread of its own. There is no lock
    # for a forked child to inherit.
    module Lookup
      @remembered = {} # both by name and port
      @threads = {} # with the time at which each began

      # Returns pairs of IP address and port.
      def self.remembered(name, port) = @remembered.fetch([name, port], [])

      # Returns the error, if any.
      def self.call(name, port)
        @remembered[[name, port]] = Addrinfo.getaddrinfo(name, port, nil, :STREAM).map(&:ip_unpack).uniq
        nil
      rescue IOError, SocketError, SystemCallError => e
        e
      end

      # Like call, but ignores errors, and leaves a lookup to finish alone once it is timeout seconds old.
      def self.refresh(name, port, timeout)
        return call(name, port) if name.match?(/:|\A[\d.]+\z/)

        thread, began = @threads[[name, port]]
        thread, began = @threads[[name, port]] = [start(name, port), Backoff.now] unless thread&.alive?
        thread.join([began + timeout - Backoff.now, 0].max)
      rescue ThreadError # the process is exiting, or has too many threads
        call(name, port)
      end

      def self.start(name, port)
        Thread.new do
          call(name, port)
        rescue StandardError
          nil # Ruby would print it, or raise it in the main thread
        end
      end
      private_class_method :start
    end
  end
end
