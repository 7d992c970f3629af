# frozen_string_literal: true

require_relative "backoff"
require_relative "connection"
require_relative "leader_finder"
require_relative "refusals"
require_relative "slots"

module Qserver
  # Lends authenticated connections to one server, and moves on to the next when that one fails. With a LeaderFinder,
  # it also moves to a cluster's leader.
  class Pool
    SIZE = 64
    ROLE_TIMEOUT = 2.0 # seconds for the login and the stats of a search
    CLOSED = [EOFError, Errno::ECONNRESET, Errno::EPIPE].freeze
    UNTRUSTED =
      /\ASSL_.*(certificate verify failed|alert .*certificate|unknown ca)|does not match the server certificate/
    private_constant :SIZE, :ROLE_TIMEOUT, :CLOSED, :UNTRUSTED

    attr_reader :servers
    attr_writer :leader_finder

    # greeting is a meta command to send on every new connection.
    def initialize(url, greeting = nil)
      @url = url
      @greeting = greeting
      @tls = tls_context if url.tls?
      @transient = [IOError, SystemCallError, SocketError, *(OpenSSL::SSL::SSLError if @tls)]
      @servers = Servers.new(url.hosts, url[:timeout])
      @refusals = Refusals.new
      @slots = Slots.new(SIZE)
      @mutex = Mutex.new # guards @idle
      @idle = []
      @leader_finder = nil
    end

    # Yields a connection. After a transient error it yields another, until it has tried every server and the URL's
    # retry time is over.
    def with(&block)
      backoff = Backoff.new
      return with_any(backoff, &block) unless @slots

      @slots.hold([@url[:retry], @url[:timeout]].max) { with_any(backoff, &block) }
    end

    # Stops counting connections. One thread at a time cannot reach their limit.
    def drop_limit = @slots = nil

    # Without connections, the pool would miss a change of leader, so it forgets the leader too.
    def close
      @leader_finder&.reset
      close_idle
    end

    # Reports whether only this job keeps a borrowed connection from moving to the leader.
    def delays_move?(connection, job) = connection.receipt == job.receipt && move_due?(connection)

    # Lets the connection that delivered the job move again. Another one may have ended the delivery.
    def note_settled(job)
      @mutex.synchronize { @idle.each { |connection| connection.receipt = nil if connection.receipt == job.receipt } }
    end

    # Returns a server's role in its cluster, or nil if it is in none. It needs a new connection, because a follower
    # relays even stats once it has relayed a command.
    def role_of(server)
      timeout = [@url[:timeout], ROLE_TIMEOUT].min
      connection = Connection.new(server, timeout)
      line = connect(connection, [timeout, Servers::SHORT_TIMEOUT].min)

      connection.short_timeout = timeout # otherwise the login would get an extra second
      log_in(connection, line)
      connection.stats["cluster_role"]
    ensure
      connection&.close
    end

    private

    def close_idle = @mutex.synchronize { @idle.each(&:close).clear }
    def move_due?(connection) = !@leader_finder.nil? && @leader_finder.move_due?(connection)

    def with_any(backoff, &block)
      idle = take_idle
      idle ? with_idle(idle, backoff, &block) : with_new({}, backoff, sent: false, &block)
    end

    # Nearly every call ends here, so this path prepares nothing for a failure.
    def with_idle(connection, backoff, &block)
      result = nil
      error = transient_error do
        result = lend(connection, &block)
        nil
      end
      return result unless error

      @leader_finder&.reset
      close_idle # the other idle connections would fail too
      errors = CLOSED.include?(error.class) ? {} : { connection.server => error } # a restarted server works again
      with_new(errors, backoff, sent: true, &block)
    end

    # errors has the servers that have failed in this call. sent tells whether a server may have received its commands.
    def with_new(errors, backoff, sent:, &block)
      try_servers(errors, backoff, ->(all) { give_up_if_due(all, backoff, sent) }) do |connection|
        sent = true
        return lend(connection, &block)
      end
    end

    def lend(connection)
      result = yield connection
      finished = true
      @leader_finder&.note_success(self, connection.server)
      result
    ensure
      # An interrupted exchange can leave responses unread.
      finished ? @mutex.synchronize { @idle.push(connection) } : connection.close
    end

    # Yields new connections for as long as the block raises transient errors. Once every server has failed, it passes
    # the errors to give_up after each failure.
    def try_servers(errors, backoff, give_up, &block)
      earlier = nil
      loop do
        leader = @leader_finder&.leader
        @servers.round(errors, leader&.server) do |server, short_timeout|
          error = attempt(server, short_timeout, leader, &block)
          give_up.call(earlier.merge(errors, { server => error })) if earlier && !error.is_a?(Servers::Slow)
          error
        end
        give_up.call(errors)

        earlier = errors
        errors = {}
        backoff.pause
      end
    end

    # Yields a new connection, and returns the transient error. A refused login is one, because that server may only
    # have missed a change of password. A server that refuses a command has worked too.
    def attempt(server, short_timeout, leader)
      connection = Connection.new(server, @url[:timeout])
      connection.leader = leader
      connected = false
      error = transient_error do
        @refusals.guard(server) { handshake(connection, short_timeout) }
        connected = true
        yield connection
      end
    rescue AuthenticationError => e
      connected ? raise : e
    ensure
      connection&.close unless connected
      if connected && !error
        @servers.current = server
      else
        @leader_finder&.reset
      end
    end

    def transient_error
      yield
    rescue RefusedError
      raise
    rescue *@transient => e
      e
    end

    def give_up_if_due(errors, backoff, sent)
      by_host = errors.group_by { |server, _| server.host }.transform_values { |pairs| pairs.map(&:last) }
      hosts = by_host.transform_values { |failures| failures.map { |error| Protocol.reason(error.message) } }
      details = hosts.map { |host, messages| "#{host.join(":")}: #{messages.uniq.join(", ")}" }.join("; ")

      if by_host.values.all? { |failures| locked_out?(failures) }
        @refusals.forget # the caller may call again once the servers are corrected
        login_refusal = errors.values.grep(AuthenticationError).first
        raise login_refusal if login_refusal
        raise AuthenticationError, details unless sent
      end
      return if backoff.elapsed < @url[:retry]

      raise UnavailableError, "qserver is unavailable, #{sent ? "outcome unknown" : "nothing was sent"} (#{details})",
            cause: errors.values.last
    end

    # Reports whether a host with these errors has refused the login or a certificate. That counts even if its other
    # addresses refuse connections, as ::1 often does for localhost, but not if one of them has a server that answers.
    def locked_out?(failures)
      return false if failures.any?(UnavailableError)

      failures.any? { |error| error.is_a?(AuthenticationError) || UNTRUSTED.match?(Protocol.reason(error.message)) }
    end

    def take_idle
      while (connection = @mutex.synchronize { @idle.pop })
        if !connection.reusable?
          @leader_finder&.reset
        elsif stays?(connection)
          return connection
        end

        connection.close
      end
    end

    # A connection that holds a job does not move to the leader. The lease would survive, but the server would show the
    # worker as gone.
    def stays?(connection)
      return @servers.current.nil? || @servers.current == connection.server unless @leader_finder&.leader_known?

      !connection.receipt.nil? || !move_due?(connection)
    end

    def handshake(connection, short_timeout)
      line = connect(connection, short_timeout)
      log_in(connection, line)
      greet(connection) if @greeting
    end

    # Returns the server's response to the check that it is qserver.
    def connect(connection, short_timeout)
      connection.short_timeout = short_timeout
      connection.connect
      connection.start_tls(@tls) if @tls && !connection.unix?

      connection.write("stats qserver\r\n") # qserver answers an unknown group with END, and memcached with ERROR
      line, = connection.read
      connection.short_timeout = nil
      line
    end

    # Logs in if line, the result of connect, demands it.
    def log_in(connection, line)
      return if line == "END" # a server without users would enqueue the password
      raise Protocol.error(line, "connecting") unless @url[:user] && line == "CLIENT_ERROR unauthenticated"

      login = "#{@url[:user].b} #{@url[:password]&.b}"
      expect(connection, "set login 0 0 #{login.bytesize}\r\n#{login}\r\n", "STORED", "login of #{@url[:user]}")
    end

    def greet(connection)
      expect(connection, @greeting, "HD", "worker")
    rescue PermissionError
      nil # a wildcard can lose the greeting's queue and keep the others. Otherwise the get is refused too
    end

    def expect(connection, command, response, subject)
      connection.write(command)
      line, = connection.read(1) # the server delays the response to a wrong password
      raise Protocol.error(line, subject) unless line == response
    end

    def tls_context
      require "openssl"
      context = OpenSSL::SSL::SSLContext.new
      context.set_params(@url[:ca] ? { cert_store: OpenSSL::X509::Store.new.add_file(@url[:ca].to_s) } : {})
      add_client_certificate(context) if @url[:cert] || @url[:key]
      context.tap(&:setup)
    rescue SystemCallError, OpenSSL::OpenSSLError => e
      files = %i[ca cert key].filter_map { |name| @url[name] }
      raise ArgumentError, "cannot load the TLS files #{files.join(", ")}: #{e.message}"
    end

    def add_client_certificate(context)
      blocks = File.binread(@url[:cert] || @url[:key]).scan(/-----BEGIN CERTIFICATE-----.+?-----END CERTIFICATE-----/m)
      raise OpenSSL::X509::CertificateError, "no PEM certificate" if blocks.empty?

      leaf, *chain = blocks.map { |pem| OpenSSL::X509::Certificate.new(pem) }
      context.add_certificate(leaf, OpenSSL::PKey.read(File.binread(@url[:key] || @url[:cert]), ""), chain)
    end
  end
end
