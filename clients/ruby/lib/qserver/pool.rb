# frozen_string_literal: true

require_relative "backoff"
require_relative "connection"

module Qserver
  # Lends authenticated connections to one host, and moves on to the next host when that one fails.
  class Pool
    UNTRUSTED = /\ASSL_.*(certificate verify failed|alert .*certificate|unknown ca)|does not match the server certificate/
    private_constant :UNTRUSTED

    # greeting is a meta command to send on every new connection.
    def initialize(url, greeting = nil)
      @url = url
      @greeting = greeting
      @tls = tls_context if url.tls?
      @transient = [IOError, SystemCallError, SocketError, *(OpenSSL::SSL::SSLError if @tls)]
      @mutex = Mutex.new # guards @hosts and @idle
      @hosts = url.hosts.uniq
      @idle = []
    end

    # Yields a connection. After a transient error it yields another, until it has tried every host and the URL's retry time is over.
    def with
      backoff = Backoff.new
      errors = {}
      sent = false
      begin
        lend(host = @hosts.first) do |connection|
          sent = true
          yield connection
        end
      rescue RefusedError
        raise
      rescue *@transient => e
        @mutex.synchronize { @hosts = @hosts.rotate if @hosts.first == host }
        errors[host] = Protocol.reason(e.message)
        pause_or_give_up(errors, backoff, sent) if errors.size == @hosts.size
        retry
      end
    end

    def close = @mutex.synchronize { @idle.each(&:close).clear }

    private

    def pause_or_give_up(errors, backoff, sent)
      details = errors.map { |host, message| "#{host.join(":")}: #{message}" }.join("; ")
      raise AuthenticationError, details if !sent && errors.values.all?(UNTRUSTED)

      outcome = sent ? "outcome unknown" : "nothing was sent"
      raise UnavailableError, "qserver is unavailable, #{outcome} (#{details})" if backoff.elapsed >= @url[:retry]

      backoff.pause
    end

    def lend(host)
      connection = take_idle(host)
      handshake(connection = Connection.new(host, @url[:timeout])) unless connection
      result = yield connection
      finished = true
      result
    ensure
      # An interrupted exchange can leave responses unread.
      finished ? @mutex.synchronize { @idle.push(connection) } : connection&.close
    end

    def take_idle(host)
      while (connection = @mutex.synchronize { @idle.pop })
        return connection if connection.host == host && connection.reusable?

        connection.close
      end
    end

    def handshake(connection)
      connection.start_tls(@tls) if @tls && !connection.unix?
      connection.write("stats qserver\r\n") # qserver answers an unknown group with END, and memcached with ERROR
      line, = connection.read
      unless line == "END" # a server without users would enqueue the password
        raise Protocol.error(line, "connecting") unless @url[:user] && line == "CLIENT_ERROR unauthenticated"

        login = "#{@url[:user].b} #{@url[:password]&.b}"
        expect(connection, "set login 0 0 #{login.bytesize}\r\n#{login}\r\n", "STORED", "login of #{@url[:user]}")
      end
      greet(connection) if @greeting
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
      raise ArgumentError, "cannot load the TLS files #{%i[ca cert key].filter_map { |name| @url[name] }.join(", ")}: #{e.message}"
    end

    def add_client_certificate(context)
      blocks = File.binread(@url[:cert] || @url[:key]).scan(/-----BEGIN CERTIFICATE-----.+?-----END CERTIFICATE-----/m)
      raise OpenSSL::X509::CertificateError, "no PEM certificate" if blocks.empty?

      leaf, *chain = blocks.map { |pem| OpenSSL::X509::Certificate.new(pem) }
      context.add_certificate(leaf, OpenSSL::PKey.read(File.binread(@url[:key] || @url[:cert]), ""), chain)
    end
  end
end
