# frozen_string_literal: true

require "io/wait"
require "socket"
require_relative "backoff"

module Qserver
  class Servers
    # Looks up the name of a server that the caller can do without. Most Rubies ignore the timeout of getaddrinfo. The
    # program getent uses the same resolver, and can be killed.
    module Lookup
      GETENT = "/usr/bin/getent"
      REST_FACTOR = 100
      MAX_REST = 600 # seconds

      @rests_until = {} # by name

      # Returns IP addresses, or none if the lookup fails or is late.
      def self.call(name, timeout)
        return [name] if name.match?(/:|\A[\d.]+\z/)
        return [] if name.start_with?("-") # getent would take it for an option

        with_getent(name, timeout) || rarely(name)
      end

      # Returns nil if getent cannot run. Unlike IO.popen, it leaves the application's $? alone.
      def self.with_getent(name, timeout)
        IO.pipe do |output, input|
          pid = Process.spawn(GETENT, "ahosts", name, in: File::NULL, out: input, err: File::NULL)
          input.close
          text = output.read.b if output.wait_readable(timeout)
          text.to_s.scan(/^(\S+)\s+STREAM/).flatten
        ensure
          Process.kill(:KILL, pid) if pid && !text
          Process::Status.wait(pid) if pid
        end
      rescue SystemCallError
        nil
      end

      # Has no time limit, so it leaves a name alone in proportion to the time that its last lookup took.
      def self.rarely(name)
        start = Backoff.now
        return [] if start < @rests_until.fetch(name, start)

        begin
          Addrinfo.getaddrinfo(name, nil, nil, :STREAM).map(&:ip_address)
        rescue SocketError, SystemCallError
          []
        ensure
          @rests_until[name] = start + [(Backoff.now - start) * REST_FACTOR, MAX_REST].min
        end
      end
      private_class_method :with_getent, :rarely
    end
  end
end
