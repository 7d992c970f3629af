# frozen_string_literal: true

require "json"
require "net/http"
require "openssl"
require_relative "pool"
require_relative "url"

module Qserver
  # Calls the JSON API on the HTTP port of a URL's servers, with that URL's login. It resends a request only
  # after a refused login, and otherwise keeps to one server. It is for one thread. Copies of an unused instance each
  # choose their server, starting with the last that worked.
  class Admin
    PORT = 1978
    ADDRESS = %r{\A(?:(https?)://)?([\w.-]*|\[[\h:.]+\])(?::(\d{1,5}))?(/(?:[\w.~/-]|%\h\h)*)?\z}
    ERRORS = { 401 => AuthenticationError, 403 => PermissionError,
               400 => RefusedError, 404 => RefusedError, 409 => RefusedError }.freeze
    NETWORK_ERRORS = [IOError, SystemCallError, SocketError, Timeout::Error, Net::ProtocolError,
                      Net::HTTPBadResponse].freeze
    private_constant :PORT, :ADDRESS, :ERRORS, :NETWORK_ERRORS

    # addresses are HOST:PORT or HTTP URLs, separated by commas. The defaults are QSERVER_ADMIN and QSERVER_ADMIN_CA.
    def initialize(url, addresses = nil, ca: nil) # rubocop:disable Naming/MethodParameterName
      @url = url
      @ca = setting(ca, "QSERVER_ADMIN_CA") || url[:ca]
      addresses = setting(addresses, "QSERVER_ADMIN")&.split(/,\s*/) || default_addresses
      @uris = with_inherited_schemes(addresses.map(&:strip)).flat_map { |address| parse(address) }
      @servers = Servers.new(@uris.map { |uri| [uri.hostname, uri.port, uri] }, url[:timeout])
      @pool = Pool.new(url.with(retry: 0))
    end

    # Returns the parsed response. Deleting what does not exist is no error. If the server has changed nothing and may
    # accept the request later, this yields before it raises.
    def request(method, path, body = nil)
      response = call(method, path, body)
      yield if block_given? && busy?(response)
      method == "DELETE" && missing?(response) ? decode(response.body) : result(@server, response)
    end

    # Returns the parsed response to a GET, or nil if there is no such thing.
    def find(path) = call("GET", path).then { |response| result(@server, response) unless missing?(response) }

    # Like find, but returns the bytes.
    def download(path)
      response = call("GET", path)
      return if missing?(response)

      response.code == "200" ? response.body : raise(failure(@server, response))
    end

    # Returns the entries that all pages of a listing have in the field.
    def list(path, field)
      page = request("GET", "#{path}#{path.include?("?") ? "&" : "?"}limit=1000")
      entries = page[field].to_a
      while page["next"]
        page = request("GET", "#{path[/[^?]*/]}?#{URI(page["next"]).query}")
        entries += page[field].to_a
      end
      entries
    end

    # Raises RefusedError if the HTTP port belongs to other servers than the URL. Those of one replication history share
    # their data. A server that reports none passes. If the comparison fails, it yields the error.
    def verify
      ours = history or return
      theirs = request("GET", "replication")["history"]
    rescue Error => e
      yield e
    else
      if theirs && theirs != ours
        raise RefusedError, "#{uri(@server)} is not the HTTP port of #{@url}; check QSERVER_ADMIN"
      end
    end

    def inspect = "#<#{self.class} #{@uris.join(",")}>"

    private

    # A new slave does not have its master's history yet, so the pool moves on to the next host.
    def history
      @pool.with do |connection|
        stats = connection.stats
        stats["repl_role"] == "slave" ? raise(UnavailableError, "it is a slave") : stats["repl_history"]
      end
    ensure
      @pool.close
    end

    # The variable is ignored if QSERVER_URL names other servers, which must get neither this login nor its changes.
    def setting(value, variable)
      return value.to_s unless value.to_s.empty?

      value = ENV.fetch(variable, "")
      return if value.empty?

      other_servers = !ENV.fetch("QSERVER_URL", "").empty? && (URL.new.hosts & @url.hosts).empty?
      value unless other_servers
    end

    # If the memcached port is not the default one, the default HTTP port may belong to another server.
    def default_addresses
      return [":#{PORT}"] if @url.hosts.all? { |_, port| port == 11_211 }

      raise ArgumentError, "the HTTP port of #{@url} is unknown: set QSERVER_ADMIN to its HOST:PORT, " \
                           "or config.qserver.admin if QSERVER_URL names another server"
    end

    # A listener's address, as in the server's own -admin :1978, stands for the URL's hosts.
    def hosts(name)
      return [name] unless ["", "0.0.0.0", "[::]"].include?(name)

      @url.hosts.map { |host, port| port ? host.sub(/.*:.*/) { |ipv6| "[#{ipv6}]" } : "127.0.0.1" }
    end

    # A bare host gets the scheme of the URL before it, as in https://q1,q2. The CLI reads the same variable.
    def with_inherited_schemes(addresses)
      scheme = nil
      addresses.map do |address|
        scheme = address.b[%r{\Ahttps?://}] || scheme
        address.b.match?(/\A([\w.-]+|\[[\h:.]+\])\z/) ? "#{scheme}#{address}" : address
      end
    end

    # Only an explicit http:// sends the password unencrypted if the URL has TLS.
    def parse(address)
      scheme, host, port, path = ADDRESS.match(address.b)&.captures
      complete = scheme ? !host.empty? : port && !path
      raise URI::InvalidURIError unless complete && port.to_i <= 65_535

      scheme ||= @url.tls? || @ca ? "https" : "http"
      path = path.to_s.sub(%r{/+\z}, "")
      hosts(host).map { |name| URI("#{scheme}://#{name}:#{port || (PORT if path.empty?)}#{path}") }
    rescue URI::InvalidURIError
      raise ArgumentError, "QSERVER_ADMIN: expected HOST:PORT or a URL without a login, such as https://q1:1978",
            cause: nil
    end

    # A slave is never ready, so its possibly outdated data is not read. Cluster nodes forward requests to their leader.
    # refusals has the error of each server that has refused the login.
    def ready_server(refusals)
      errors = refusals.dup
      @servers.round(errors) do |server, short_timeout|
        readiness = transmit(server, "GET", "/readyz?for=workers", nil, short_timeout)
        check_login(server) if refusals.any? && readiness.code == "503"
        result(server, readiness)
        return @servers.current = server
      rescue Error => e
        short_timeout && timeout?(e.cause) ? Servers::Slow.new : e
      end

      messages = errors.map { |server, error| (error.is_a?(Error) ? error : unreachable(server, error)).message }
      refused = errors.group_by { |server, _| server.host }.values.all? { |pairs| pairs.map(&:last).any?(RefusedError) }
      raise refusals.values.first if refused && refusals.any?

      raise refused ? RefusedError : UnavailableError, messages.uniq.join("; ")
    end

    # The readiness check needs no login. Without this one, a wrong password would look like an outage of the slaves.
    def check_login(server)
      response = transmit(server, "GET", "/api/v1/replication", nil)
      raise failure(server, response) if response.code == "401"
    end

    def timeout?(error)
      [Timeout::Error, Errno::ETIMEDOUT, *(IO::TimeoutError if defined?(IO::TimeoutError))].any? { error.is_a?(_1) }
    end

    def uri(server) = server.host.last

    def unreachable(server, error)
      UnavailableError.new("#{uri(server)}: #{error.message}; check QSERVER_ADMIN and the server's -admin")
    end

    # A server that refuses the login has done nothing, and may only have missed a change of password.
    def call(method, path, body = nil)
      refusals = {}
      loop do
        @server ||= ready_server(refusals)
        response = transmit(@server, method, "/api/v1/#{path}", body)
        return response unless response.code == "401"

        refusals[@server] = failure(@server, response)
        @server = nil
      end
    end

    def missing?(response) = response.code == "404" && !decode(response.body).nil?

    def busy?(response) = decode(response.body)&.values_at("code", "applied") == %w[unavailable no]

    def result(server, response)
      data = decode(response.body) if response.is_a?(Net::HTTPSuccess)
      data || raise(failure(server, response))
    end

    def failure(server, response)
      problem = decode(response.body)&.fetch("error", nil) ||
                "HTTP status #{response.code}; is this qserver's HTTP port, and does it expect TLS?"
      type = problem.to_s.include?("-admin-hosts") ? RefusedError : ERRORS.fetch(response.code.to_i, UnavailableError)
      type.new("#{uri(server)}: #{problem}#{"; the login is that of the qserver URL" if type == AuthenticationError}")
    end

    def transmit(server, method, path, body, timeout = nil)
      base = uri(server)
      headers = { "Content-Type" => "application/json", "User-Agent" => "qserver-ruby" }
      headers["Authorization"] = "Basic #{["#{@url[:user].b}:#{@url[:password]&.b}"].pack("m0")}" if @url[:user]
      options = { use_ssl: base.scheme == "https", ca_file: @ca, max_retries: 0, ipaddr: server.address.first,
                  **%i[open_timeout read_timeout write_timeout].to_h { |name| [name, timeout || @url[:timeout]] } }
      tls_name = base.hostname.delete_suffix(".") # see Connection#start_tls

      Net::HTTP.start(tls_name, base.port, nil, nil, nil, nil, options) do |http|
        http.send_request(method, base.path + path, body && JSON.generate(body), headers)
      end
    rescue OpenSSL::OpenSSLError => e
      raise UnavailableError,
            "#{base}: #{e.message}; check QSERVER_ADMIN_CA, or start QSERVER_ADMIN with http:// if this port has no TLS"
    rescue *NETWORK_ERRORS => e
      raise unreachable(server, e)
    end

    def decode(text)
      JSON.parse(text.to_s).then { |data| data if data.is_a?(Hash) }
    rescue JSON::ParserError
      nil
    end
  end
end
