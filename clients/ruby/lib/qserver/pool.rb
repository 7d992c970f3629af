# frozen_string_literal: true

require_relative "backoff"
require_relative "connection"
require_relative "leader_finder"
require_relative "refusals"
require_relative "slots"

module Qserver
  # Lends authenticated connections to one server, and moves on to the next when that one fails. In a cluster, it
  # leaves a silent leader once another has been elected.
  class Pool
    SIZE = 64
    CHECK_TIMEOUT = 0.5 # seconds for each step of a question about a late response
    CHECK_STEPS = 7 # lookup, connect, TLS, the check for qserver, login, version and stats
    CLOSED = [EOFError, Errno::ECONNRESET, Errno::EPIPE].freeze
    UNTRUSTED =
      /\ASSL_.*(certificate verify failed|alert .*certificate|unknown ca)|does not match the server certificate/
    private_constant :SIZE, :CHECK_TIMEOUT, :CHECK_STEPS, :CLOSED, :UNTRUSTED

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
      self.leader_finder = nil
    end

    # Only with a finder does the pool search for the leader, and move its connections there.
    def leader_finder=(finder)
      @searches = !finder.nil?
      @leader_finder = finder || LeaderFinder.new
    end

    # Yields a connection. After a transient error it yields another, until it has tried every server and the URL's
    # retry time is over. It also yields whether the commands of an earlier try may have taken effect.
    def with(&block)
      backoff = Backoff.new
      return with_any(backoff, &block) unless @slots

      @slots.hold([@url[:retry], @url[:timeout]].max) { with_any(backoff, &block) }
    end

    # Stops counting connections. One thread at a time cannot reach their limit.
    def drop_limit = @slots = nil

    def close = @mutex.synchronize { @idle.each(&:close).clear }

    # Reports whether only this job keeps a borrowed connection from moving to the leader.
    def delays_move?(connection, job) = connection.receipt == job.receipt && move_due?(connection)

    # Lets the connection that delivered the job move again. Another one may have ended the delivery.
    def note_settled(job)
      @mutex.synchronize { @idle.each { |connection| connection.receipt = nil if connection.receipt == job.receipt } }
    end

    private

    def move_due?(connection) = @searches && connection.follower? && @leader_finder.search_due?(connection)

    def with_any(backoff, &block)
      idle = take_idle
      idle ? with_idle(idle, backoff, &block) : with_new({}, backoff, sent: false, &block)
    end

    # Nearly every call ends here, so this path prepares nothing for a failure.
    def with_idle(connection, backoff, &block)
      result = nil
      error = transient_error do
        result = lend(connection, false, &block)
        nil
      end
      return result unless error

      close # the other idle connections would fail too
      errors = CLOSED.include?(error.class) ? {} : { connection.server => error } # a restarted server works again
      with_new(errors, backoff, sent: true, interrupted: interrupts?(error), &block)
    end

    def lend(connection, interrupted)
      result = yield connection, interrupted
      finished = true
      result
    ensure
      # An interrupted exchange can leave responses unread.
      finished ? @mutex.synchronize { @idle.push(connection) } : connection.close
    end

    # Yields new connections for as long as the block raises transient errors. errors has the servers that have failed
    # in this call. sent tells whether a server may have received its commands, and interrupted whether they may have
    # taken effect, about which the refusal of a new connection says nothing.
    def with_new(errors, backoff, sent:, interrupted: false, &block)
      earlier = nil
      lent = false
      loop do
        @servers.round(errors, @leader_finder.leader) do |server, short_timeout|
          error = attempt(server, short_timeout) do |connection|
            sent = lent = true
            return lend(connection, interrupted, &block)
          end
          interrupted ||= lent && interrupts?(error)
          lent = false
          next error if error.is_a?(Servers::Slow)

          give_up_if_due(earlier.merge(errors, { server => error }), backoff, sent) if earlier
          error
        end
        give_up_if_due(errors, backoff, sent)

        earlier = errors
        errors = {}
        backoff.pause
      end
    rescue RefusedError => e
      raise unless interrupted && (!lent || e.is_a?(AuthenticationError))

      raise RefusedResendError.for(e)
    end

    # Reports whether a command that failed with this transient error may have taken effect.
    def interrupts?(error) = !error.message.match?(/SERVER_ERROR (no leader|read-only)/)

    # Yields a new connection to the server, and returns the transient error. A refused handshake is one, because that
    # server may only have missed a change of password or an upgrade. A server that refuses a command has worked too.
    def attempt(server, short_timeout)
      connection = Connection.new(server, @url[:timeout])
      accepted = connected = false
      error = transient_error do
        @refusals.guard(server) { handshake(connection, short_timeout, nil) }
        accepted = true
        prepare(connection)
        @leader_finder.note(connection)
        connected = true
        yield connection
      end
    rescue AuthenticationError => e
      connected ? raise : e
    rescue RefusedError => e
      accepted ? raise : e
    ensure
      connection&.close unless connected
      @servers.current = connection.server if connected && !error
    end

    # Exchanges a follower's connection for one to the leader, if a search is due and finds it. Until then it stays
    # open, because a new one might be refused.
    def move(connection)
      return connection unless move_due?(connection)

      found = @leader_finder.search(connection, @servers) do |server|
        probe(server, Servers::SHORT_TIMEOUT, keep_leader: true).then { |asked| asked if asked&.leader? }
      end
      connection.close if found
      found || connection
    end

    # Returns a connection that knows its role, or nil after an error. It is closed, unless it is a leader's to keep.
    # The timeout applies to each step, because computing threads would use up an overall one.
    def probe(server, timeout, keep_leader: false)
      connection = Connection.new(server, @url[:timeout])
      @refusals.guard(server) { handshake(connection, timeout, timeout) }
      return connection unless keep_leader && connection.leader?

      prepare(connection)
      kept = connection
    rescue *@transient
      nil
    ensure
      connection&.close unless kept
    end

    def leader_replaced?(connection, seconds_left)
      @leader_finder.replaced?(connection) do
        timeout = [CHECK_TIMEOUT, seconds_left / CHECK_STEPS].min
        server = @servers.another(connection.server, timeout)
        probe(server, timeout)&.leader_name if server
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
        raise RefusedError, details if errors.values.any?(RefusedError)
        raise AuthenticationError, details unless sent
      end
      return if backoff.elapsed < @url[:retry]

      raise UnavailableError, "qserver is unavailable, #{sent ? "outcome unknown" : "nothing was sent"} (#{details})",
            cause: errors.values.last
    end

    # Reports whether a host with these errors has refused the login or a certificate, is too old, or is not qserver.
    # That counts even if its other addresses refuse connections, as ::1 often does for localhost, but not if one of
    # them has a server that answers.
    def locked_out?(failures)
      return false if failures.any?(UnavailableError)

      failures.any? { |error| error.is_a?(RefusedError) || UNTRUSTED.match?(Protocol.reason(error.message)) }
    end

    # A connection that holds a job does not move to the leader. The lease would survive, but the server would show the
    # worker as gone.
    def take_idle
      while (connection = @mutex.synchronize { @idle.pop })
        connection = move(connection) unless connection.receipt
        return connection if connection.reusable? && stays?(connection)

        connection.close
      end
    end

    def stays?(connection) = !connection.role.nil? || @servers.current.nil? || @servers.current == connection.server

    # Connects, logs in and asks for the server's version and role. A timeout of nil is that of the URL.
    def handshake(connection, short_timeout, login_timeout)
      connection.short_timeout = short_timeout
      connection.connect
      connection.start_tls(@tls) if @tls && !connection.unix?

      connection.write("stats qserver\r\n") # qserver answers an unknown group with END, and memcached with ERROR
      line, = connection.read
      connection.short_timeout = login_timeout
      log_in(connection, line) unless line == "END" # a server without users would enqueue the password

      connection.short_timeout = short_timeout
      connection.check_version
      connection.ask_role if !connection.unix? && @servers.several?(connection.server)
      connection.short_timeout = nil
    end

    def log_in(connection, line)
      raise Protocol.error(line, "connecting") unless @url[:user] && line == "CLIENT_ERROR unauthenticated"

      login = "#{@url[:user].b} #{@url[:password]&.b}"
      expect(connection, "set login 0 0 #{login.bytesize}\r\n#{login}\r\n", "STORED", "login of #{@url[:user]}")
    end

    def prepare(connection)
      connection.on_late = ->(seconds_left) { leader_replaced?(connection, seconds_left) } if connection.role
      expect(connection, @greeting, "HD", "worker") if @greeting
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
