# How a client chooses its server, and how many connections it opens.
require_relative "test_helper"
require_relative "support"

SERVER = TestServer.start

class PoolTest < Minitest::Test
  include Support
  GETADDRINFO = Addrinfo.method(:getaddrinfo)

  def setup
    @sockets = []
    @threads = []
  end

  def teardown
    @threads.each(&:kill).each(&:join)
    @sockets.each(&:close)
  end

  def background(&block) = Thread.new(&block).tap { |thread| @threads << thread }
  def silent = "127.0.0.1:#{TCPServer.new("127.0.0.1", 0).tap { |listener| @sockets << listener }.addr[1]}"
  def connect(*hosts, **options) = Qserver::Client.new(hosts.join(","), timeout: 600, retry: 0, **options)
  def promptly(&block) = Timeout.timeout(60, &block)

  # Starts a server that replies to a command with the block's result, or closes the connection on nil.
  def fake(delay: 0, version: "VERSION 2.0.0", login: false, &reply)
    silent.tap do
      listener = @sockets.last
      background { loop { listener.accept.then { |socket| background { converse(socket, delay, version, login, &reply) } } } }
    end
  end

  def converse(socket, delay, version, login)
    socket.write(login ? "CLIENT_ERROR unauthenticated\r\n" : "END\r\n") if socket.gets && sleep(delay)
    socket.write("STORED\r\n") if login && socket.gets("ann s3cret\r\n")
    while (line = socket.gets)
      next socket.write("#{version}\r\n") if line == "version\r\n"

      socket.gets if line.start_with?("ms ")
      socket.write("#{yield(line) || break}\r\n")
    end
  rescue SystemCallError
    nil
  ensure
    socket.close
  end

  # Resolves queue.test to these servers, and returns the names that were looked up.
  def resolving(*servers, &block)
    names = []
    resolver = lambda do |name, port, *, **|
      names << name
      name == "queue.test" ? servers.map { |server| Addrinfo.tcp(*server.split(":")) } : [Addrinfo.tcp("127.0.0.1", port)]
    end
    Addrinfo.define_singleton_method(:getaddrinfo, &resolver)
    promptly(&block)
    names
  ensure
    Addrinfo.define_singleton_method(:getaddrinfo, GETADDRINFO)
  end

  def test_server_older_than_2_0_is_refused
    [false, true].each do |login|
      commands = []
      server = nil
      enqueue = lambda do |version|
        server = fake(version: version, login: login) { |line| (commands << line) && "HD c7" }
        promptly { connect(server, user: "ann", password: "s3cret", retry: 600).enqueue(queue, "job") }
      end

      error = assert_raises(Qserver::RefusedError) { enqueue.call("VERSION 1.9.0") }
      assert_equal "#{server}: the server runs qserver 1.9, but this package needs 2.0 or later: " \
                   "upgrade the server first, as docs/upgrading.md describes", error.message
      assert_empty commands
      ["VERSION 2.0.0", "VERSION 10.0.0", "VERSION devel", "ERROR", "a proxy"].each do |version|
        assert_equal 7, enqueue.call(version), version
      end
    end
  end

  def test_wrong_server_in_a_list_is_a_failed_host
    { "END\r\nVERSION 1.9.0" => "qserver 1.9", "ERROR" => "not qserver" }.to_a.product([0, 1]) do |(refusal, reason), turn|
      wrong, other = Array.new(2) do
        silent.tap do
          listener = @sockets.last
          background { loop { listener.accept.tap { |socket| @sockets << socket }.write("#{refusal}\r\n") } }
        end
      end
      replies = ["HD c7", nil, nil, nil, "HD c8", nil] # nil closes the connection, as a restart does
      hosts = [wrong, fake { |line| line.start_with?("stats") ? "END" : replies.shift }].rotate(turn)

      producer = connect(*hosts, retry: 600)
      promptly { [7, 8].each { |id| assert_equal id, producer.enqueue(queue, "job") } }
      error = assert_raises(Qserver::UnavailableError) { promptly { connect(*hosts).enqueue(queue, "job") } }
      assert_match(/outcome unknown.*#{wrong}: .*#{reason}/, error.message)
      error = assert_raises(Qserver::RefusedError) { promptly { connect(wrong, other, retry: 600).enqueue(queue, "job") } }
      [wrong, other].each { |host| assert_match(/#{host}: [^;]*#{reason}/, error.message) }
    end
  end

  def test_refused_connection_leaves_an_earlier_send_unknown
    refusals = { "END\r\nVERSION 1.9.0" => "qserver 1.9", "ERROR" => "not qserver", "CLIENT_ERROR unauthenticated" => "authenticat" }
    failures = { nil => Qserver::UnavailableError, "SERVER_ERROR read-only" => Qserver::RefusedError }
    refusals.to_a.product(failures.to_a, [0, 1]) do |(refusal, reason), (failure, type), earlier_calls|
      producer = connect(silent, retry: 600)
      listener = @sockets.last
      replies = Array.new(earlier_calls, "HD c7") << failure
      background do
        first = listener.accept
        background { converse(first, 0, "VERSION 2.0.0", false) { replies.shift } }
        listener.accept.tap { |second| @sockets << second }.write("#{refusal}\r\n")
      end

      earlier_calls.times { producer.enqueue(queue, "job") }
      assert_includes assert_raises(type) { promptly { producer.enqueue(queue, "job") } }.message, reason
    end
  end

  def test_refused_resend_leaves_an_earlier_send_unknown
    failures = { nil => Qserver::UnavailableError, "SERVER_ERROR read-only" => Qserver::QueueFullError }
    %i[enqueue open_batch].product(failures.to_a) do |method, (failure, type)|
      replies = [failure, "NS"]
      producer = connect(fake { replies.shift }, retry: 600)
      assert_includes assert_raises(type) { promptly { producer.public_send(method, queue, "job") } }.message, "full"
    end
  end

  def test_refusal_before_a_lost_reply_stays_certain
    replies = ["NS", "HD c7", nil, "NS"]
    producer = connect(fake { replies.shift }, retry: 600)
    error = assert_raises(Qserver::BulkError) { promptly { producer.enqueue_all([{ queue: queue, body: "job" }] * 3) } }
    assert_equal [Qserver::QueueFullError, Integer, Qserver::RefusedResendError], error.results.map(&:class)
    assert_includes error.message, "outcome unknown"
  end

  def test_missing_batch_stays_certain_after_a_lost_reply
    replies = [nil, "CLIENT_ERROR no such batch"]
    assert_raises(Qserver::NoBatchError) { promptly { connect(fake { replies.shift }, retry: 600).enqueue(queue, "job") } }
  end

  def test_name_with_a_slave_and_a_slow_master
    producer = connect("queue.test:1")
    servers = [fake(delay: 0.3) { "HD c7" }, fake { "SERVER_ERROR read-only" }]
    [servers.reverse, servers].each do |order|
      assert_equal ["queue.test"], resolving(*order) { 2.times { assert_equal 7, producer.enqueue(queue, "job") } }
      producer.close
    end
  end

  def test_only_a_server_with_an_alternative_is_hurried
    hurried = lambda do |*names|
      turns = []
      resolving("127.0.0.1:1", "127.0.0.1:2") do
        Qserver::Servers.new(names.product([3]), 10.0).round({}) do |server, timeout|
          turns << [server.address.last, timeout]
          (timeout ? Qserver::Servers::Slow : IOError).new
        end
      end
      turns
    end
    assert_equal [[3, nil]], hurried.call("one.test")
    assert_equal [1, 2, 3].product([0.2]) + [1, 2, 3].product([nil]), hurried.call("queue.test", "one.test")
  end

  def test_bad_certificate_beside_a_refusing_address
    pool = Qserver::Pool.new(connect("queue.test:1").url)
    pool.define_singleton_method(:handshake) do |*arguments|
      super(*arguments)
      raise IOError, "SSL_connect: certificate verify failed"
    end
    [SERVER.address, silent.tap { @sockets.last.close }].permutation do |order|
      resolving(*order) { assert_raises(Qserver::AuthenticationError) { pool.with { nil } } }
    end
  end

  # After a reboot, the client learns of the closed connection only by using it.
  def test_reset_of_an_idle_connection_costs_no_attempt
    replies = ["HD c1", nil, "HD c2", nil, "HD"]
    producer = connect(fake { replies.shift })
    assert_equal [1, 2], Array.new(2) { producer.enqueue(queue, "job") }
    assert_match(/outcome unknown/, assert_raises(Qserver::UnavailableError) { producer.cancel(queue, "key") }.message)
  end

  def test_responses_that_arrive_in_any_pieces
    stream = "HD\r\nVA 4 c1\r\na\r\nb\r\nVA 0\r\n\r\nEN\r\n"
    (1..stream.size).each do |size|
      pieces = stream.scan(/.{1,#{size}}/m)
      connection = Qserver::Connection.new(nil, 1.0)
      socket = Object.new
      socket.define_singleton_method(:read_nonblock) { |*, **| pieces.shift }
      connection.instance_variable_set(:@socket, socket)

      assert_equal [["HD", nil], ["VA 4 c1", "a\r\nb"], ["VA 0", ""], ["EN", nil]], Array.new(4) { connection.read }, size
      refute_predicate connection, :buffered?
    end
  end

  # The silent port closes further connections, which it gets only if a loaded machine makes the server miss its short timeout too.
  def test_silent_http_port
    producer = connect(SERVER.address, admin: "#{silent},#{SERVER.http}")
    listener = @sockets.last
    background do
      @sockets << listener.accept
      loop { listener.accept.close }
    end
    assert(promptly { producer.cancel_job(producer.enqueue(queue, "job")) })
  end

  def test_connections_are_bounded_and_a_fork_starts_afresh
    gate = Queue.new
    connections = Queue.new
    producer = connect(fake do |line|
      gate.pop if line.include?(queue) && (connections << Thread.current)
      "HD c1"
    end)
    calls = Array.new(100) { background { producer.enqueue(queue, "job") } }
    await("the connections") { gate.num_waiting >= 64 && calls.all?(&:stop?) }
    assert_predicate Process.wait2(fork { exit!(promptly { producer.enqueue("child", "job") } == 1) }).last, :success?
    gate.close
    assert_equal [1] * 100, calls.map(&:value)
    assert_equal 64, Array.new(100) { connections.pop }.uniq.size
  end

  def test_waiting_for_a_slot_ends_and_killed_threads_leak_none
    slots = Qserver::Slots.new(1)
    threads = Array.new(3) { background { slots.hold(600) { sleep } } }
    await("the threads") { threads.all?(&:stop?) }
    assert_match(/nothing was sent/, assert_raises(Qserver::UnavailableError) { slots.hold(0.01) { flunk } }.message)
    threads.each(&:kill).each(&:join)
    assert slots.hold(0) { true }
  end

  def test_waiting_gets_starve_nothing
    client.enqueue(queue, "later", delay: 3600)
    gets = Array.new(70) { background { client.reserve(queue, wait: 600, lease: 600) } }
    await("the gets") { api("GET", "queues/#{queue}")["waiters"] >= 48 }
    promptly do
      assert_nil client.reserve("other", wait: 0.05)
      client.enqueue("other", "job", delay: 0.05)
      assert client.ack(client.reserve("other", wait: 600, lease: 600))
      assert_equal client.enqueue_all([{ queue: queue, body: "job" }] * 70), gets.map { |thread| thread.value.id }.sort
    end
  end

  def test_counts_pass_a_slave_unless_it_is_the_only_host
    slave = fake { |line| line.start_with?("stats") ? "STAT repl_role slave\r\nEND" : "ME #{queue} ready=7" }
    client.enqueue(queue, "job")
    assert_equal 1, connect(slave, SERVER.address).counts(queue)[:ready]
    assert_equal 7, connect(slave).counts(queue)[:ready]
  end
end
