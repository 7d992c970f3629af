# frozen_string_literal: true

require "io/wait"
require "socket"
require_relative "backoff"
require_relative "protocol"
require_relative "servers"

module Qserver
  # A buffered TCP, TLS or Unix socket with timeouts, for one thread at a time.
  class Connection
    CHUNK = 65_536
    LATE = 1 # seconds of silence, beyond a request's own wait, after which its response is late
    LATE_INTERVAL = 0.1 # seconds between calls of on_late

    attr_reader :server
    # While it is set, it replaces the timeout, and missing it raises Servers::Slow.
    attr_writer :short_timeout
    # The receipt of the last job that it has delivered, until the client ends that delivery.
    attr_accessor :receipt
    # What ask_role has learned, and when. The role is nil outside a cluster, and the name while no leader is known.
    attr_reader :role, :leader_name, :asked_at
    # While a response is late, this is called with the seconds left. It returns whether the leader has changed.
    attr_writer :on_late

    def initialize(server, timeout)
      @server = server
      @timeout = timeout
      @pid = Process.pid
      @buffer = String.new
      @position = 0 # of the buffer's first unread byte
      @chunk = String.new
    end

    def host = server.host
    def unix? = host.size == 1
    def leader? = role == "leader"
    def follower? = !role.nil? && !leader?

    # Reports whether a further response has begun to arrive.
    def buffered? = !@buffer.empty?

    def connect
      return @socket = Socket.unix(host.first) if unix?

      address = Addrinfo.tcp(*server.address)
      @socket = Socket.new(address.afamily, :STREAM)
      @socket.setsockopt(:TCP, :NODELAY, true)

      await(:wait_writable) if @socket.connect_nonblock(address, exception: false) == :wait_writable
      errno = @socket.getsockopt(:SOCKET, :ERROR).int
      raise SystemCallError.new("connect(2) for #{address.inspect_sockaddr}", errno) unless errno.zero?
    end

    def start_tls(context)
      name = host.first.delete_suffix(".") # a trailing dot is only for DNS: SNI forbids it, and certificates omit it
      @socket = OpenSSL::SSL::SSLSocket.new(@socket, context)
      @socket.hostname = name

      while (state = @socket.connect_nonblock(exception: false)).is_a?(Symbol)
        await(state)
      end
      @socket.post_connection_check(name)
    end

    # An idle connection that is readable has been closed by the server.
    def reusable?
      @pid == Process.pid && @buffer.empty? && receive == :wait_readable
    rescue StandardError
      false
    end

    # Buffers responses while it waits, so that a long pipeline cannot deadlock.
    def write(data)
      until data.empty?
        written = @socket.write_nonblock(data, exception: false)
        return if written == data.bytesize
        next data = data.byteslice(written..) if written.is_a?(Integer)

        await_ready(0) { |seconds| IO.select([@socket], written == :wait_writable ? [@socket] : [], nil, seconds) }
        receive
      end
    end

    # Returns a response's line and, for VA, its body. wait is added to the timeout.
    def read(wait = 0)
      line = read_line(wait)
      body = read_body(line.byteslice(3, 20).to_i) if line.start_with?("VA ")
      [line, body]
    end

    # Like read, for a response that cannot have a body.
    def read_line(wait = 0)
      await(receive, wait) until (line_end = @buffer.index("\r\n", @position))
      consume(line_end - @position)
    end

    def read_body(length)
      await(receive) while @buffer.bytesize - @position < length + 2
      consume(length)
    end

    # Sends the command stats, and returns the values by name.
    def stats(*arguments)
      write("#{["stats", *arguments].join(" ")}\r\n")

      values = {}
      until (line = read.first) == "END"
        word, name, value = line.split
        raise Protocol.error(line, "stats") unless word == "STAT"

        values[name] = value
      end
      values
    end

    # Refuses a server older than 2.0. Any other response passes, because a proxy may give its own.
    def check_version
      write("version\r\n")
      old = read_line[/\AVERSION (1\.\d+)\./, 1] or return

      raise RefusedError, "the server runs qserver #{old}, but this package needs 2.0 or later: " \
                          "upgrade the server first, as docs/upgrading.md describes"
    end

    # It must precede queue commands, because a follower relays even stats once it has relayed one.
    def ask_role
      @role, @leader_name = stats.values_at("cluster_role", "cluster_leader")
      @asked_at = Backoff.now
    rescue Error
      nil # a server or proxy that refuses stats counts as having no cluster
    end

    # Makes the server end a waiting get at once. The responses can still be read.
    def hang_up = @socket.to_io.shutdown(:WR)

    # Sends no TLS alert, because after a fork the parent still uses the session.
    def close = @socket&.to_io&.close

    private

    def consume(length)
      text = @buffer.byteslice(@position, length)
      @position += length + 2
      if @position == @buffer.bytesize
        @buffer.clear
        @position = 0
      end
      text
    end

    # Returns nil after reading, or else the event to wait for.
    def receive
      data = @socket.read_nonblock(CHUNK, @chunk, exception: false)
      raise EOFError, "the server closed the connection" unless data
      return data if data.is_a?(Symbol)

      @buffer = @buffer.byteslice(@position, @buffer.bytesize) if @position.positive?
      @position = 0
      @buffer << data
      nil
    end

    def await(event, wait = 0)
      await_ready(wait) { |seconds| @socket.to_io.public_send(event, seconds) } if event
    end

    # The block waits for the socket for some seconds, and returns whether it is ready. It has the last word, because
    # the response can arrive during on_late, or while other threads hold the global VM lock.
    def await_ready(wait)
      return yield(@short_timeout || (@timeout + wait)) || timed_out if @short_timeout || !@on_late

      deadline = Backoff.now + @timeout + wait
      return if yield([LATE, @timeout].min + wait)

      while (left = deadline - Backoff.now).positive?
        replaced = @on_late.call(left)
        return if yield(replaced ? 0 : (deadline - Backoff.now).clamp(0, LATE_INTERVAL))
        raise IOError, "no response, and the cluster has another leader" if replaced
      end
      yield(0) || timed_out
    end

    def timed_out
      raise(@short_timeout ? Servers::Slow : IOError, "no response within #{@short_timeout || @timeout} s")
    end
  end
end
