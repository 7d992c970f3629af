# frozen_string_literal: true

require "socket"
require_relative "lookup"

module Qserver
  # Decides the order in which a call tries the addresses of several hosts. It is safe across threads.
  class Servers
    SHORT_TIMEOUT = 0.2
    # host starts with a name and port, or is [path]. address is [IP address, port], or nil for a Unix socket or an
    # unresolved name.
    Server = Struct.new(:host, :address)
    # A server has missed the short timeout, which is not a failure.
    class Slow < IOError; end

    # The server that last worked. Each round begins with it.
    attr_reader :current

    def initialize(hosts, timeout)
      @hosts = hosts.uniq
      @short_timeout = SHORT_TIMEOUT if timeout > SHORT_TIMEOUT
      @turn = Random.new.rand(1 << 16) # chooses the result of another
    end

    def current=(server)
      @current = server
      @worked_in = Process.pid
    end

    # Yields each server that is not in errors yet, and records the error that the block returns. On success, the block
    # must exit. While another server remains, the block also gets a short timeout for connecting. After Slow, it gets
    # that server again at the end. A preferred server replaces the current one as the first.
    def round(errors, preferred = nil)
      first = preferred || current
      hosts = @hosts.rotate(@hosts.index(first&.host) || 0)
      slow = []

      while (host = hosts.shift)
        servers = resolve(host, errors)
        servers = servers.rotate(servers.index(first) || 0)
        while (server = (servers -= errors.keys).shift)
          error = yield server, (@short_timeout unless [servers, hosts, slow].all?(&:empty?))
          error.is_a?(Slow) ? slow << server : errors[server] = error
        end
      end

      slow.each { |late| errors[late] = yield late, nil }
    end

    # Reports whether there may be another address than the one in use. It makes no DNS lookup.
    def several?(in_use) = @hosts.size > 1 || shares_name?(in_use)

    # Returns the hosts, beginning with the leader's.
    def search_order(leader) = @hosts.rotate(@hosts.index(leader&.host) || 0)

    # Returns a host's servers to ask about the leader. If its lookup fails or is late, they are the remembered ones.
    def look_up(host, in_use, timeout)
      refresh(host, [timeout, SHORT_TIMEOUT].min)
      candidates(host, in_use)
    end

    # Returns each server but the one in use in turn, or nil if the turn's host has none.
    def another(in_use, timeout)
      hosts = shares_name?(in_use) ? @hosts : @hosts - [in_use.host]
      return if hosts.empty?

      lap, position = (@turn += 1).divmod(hosts.size)
      others = look_up(hosts[position], in_use, timeout).reject { |server| server.address == in_use.address }
      others.sort_by(&:address).rotate(lap).first
    end

    private

    def refresh(host, timeout) = host.size == 1 || Lookup.refresh(host[0], host[1], timeout)

    def shares_name?(server) = candidates(server.host, server).size > 1

    # A name's IPv4 and IPv6 addresses usually belong to the same machines, so only one family counts.
    def candidates(host, in_use)
      servers = remembered(host)
      families = servers.group_by { |server| ipv6?(server) }
      families[ipv6?(in_use)] || servers
    end

    def ipv6?(server) = !server.address.nil? && server.address.first.include?(":")

    def remembered(host)
      return [Server.new(host, nil)] if host.size == 1

      Lookup.remembered(host[0], host[1]).map { |address| Server.new(host, address) }
    end

    # Returns a host's servers for a new connection. If its lookup fails or is late, they are the remembered ones. A
    # first call waits for the lookup, so that a script or a forked child starts no thread.
    def resolve(host, errors)
      if @worked_in == Process.pid && remembered(host).any?
        refresh(host, SHORT_TIMEOUT)
      elsif host.size > 1
        error = Lookup.call(host[0], host[1])
      end
      remembered(host).tap { |servers| errors[Server.new(host, nil)] = error if error && servers.empty? }
    end
  end
end
