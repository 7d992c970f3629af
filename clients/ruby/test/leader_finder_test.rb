# How a client finds a cluster's leader, and leaves a silent one. The servers are fakes, and the tests move the clock.
require_relative "test_helper"
require_relative "support"
require "minitest/mock"

class LeaderFinderTest < Minitest::Test
  include Support
  Finder = Qserver::Pool::LeaderFinder
  Lookup = Qserver::Servers::Lookup
  GETADDRINFO = Addrinfo.method(:getaddrinfo)
  CLOCK = Qserver::Backoff.method(:now)
  # conversations has the command lines of each connection. on_call runs before a meta command's body is read.
  Node = Struct.new(:port, :role, :conversations, :on_call) do
    def address = "127.0.0.1:#{port}"
    def questions = conversations.count { |lines| lines.include?("stats") }
    def calls = conversations.map { |lines| lines.grep(/\Am/).map { |line| line[0, 2] } }.reject(&:empty?)
  end

  def setup
    @threads = []
    @sockets = []
    @finder = Finder.new
    %i[@remembered @threads].each { |name| Lookup.instance_variable_set(name, {}) }
    @leader_name = "first"
    @now = 1.0
    clock = -> { @now }
    Qserver::Backoff.define_singleton_method(:now) { clock.call }

    # A loaded machine must not make a fake seem slow.
    tune(Qserver::Servers, SHORT_TIMEOUT: 600.0)
    tune(Qserver::Pool, CHECK_TIMEOUT: 600.0)
    tune(Qserver::Connection, LATE: 600, LATE_INTERVAL: 0.005)
  end

  def tune(owner, constants)
    constants.each do |name, value|
      owner.send(:remove_const, name)
      owner.const_set(name, value)
    end
  end

  def await(what) = Timeout.timeout(120, nil, "timed out waiting for #{what}") { sleep 0.005 until yield }

  def teardown
    Qserver::Backoff.define_singleton_method(:now, CLOCK)
    @threads.each(&:kill).each(&:join)
    @sockets.each(&:close)
    Addrinfo.define_singleton_method(:getaddrinfo, GETADDRINFO)
  end

  def node(role)
    listener = TCPServer.new("127.0.0.1", 0)
    node = Node.new(listener.addr[1], role, [])
    @sockets << listener
    @threads << Thread.new do
      loop { listener.accept.then { |socket| @threads << Thread.new { converse(node, socket) } } }
    end
    node
  end

  def converse(node, socket)
    socket.setsockopt(:TCP, :NODELAY, true)
    node.conversations << (lines = [])
    while (line = socket.gets&.chomp)
      lines << line
      node.on_call&.call if line.start_with?("m")
      socket.gets if line.start_with?("ms ")
      socket.write("#{response(node, line)}\r\n")
    end
  rescue IOError, SystemCallError
    nil
  ensure
    socket.close
  end

  def response(node, line)
    case line
    when "stats"
      sleep if node.role == :silent
      return "ERROR" if node.role == :refusing
      return "END" unless node.role

      ["STAT cluster_role #{node.role}", *("STAT cluster_leader #{@leader_name}" if @leader_name), "END"].join("\r\n")
    when "stats qserver" then "END"
    when "version" then "VERSION 2.0.0"
    when %r{\Amg \S+/info} then "VA 13\r\n{\"receipt\":7}"
    when %r{\Amg \S+/t=} then "VA 3 c7 f0\r\njob"
    else line.include?("/id=") ? "HD" : "HD c1"
    end
  end

  def connect(*addresses)
    Qserver::Client.new(addresses.join(","), timeout: 600, retry: 0).tap { |client| client.leader_finder = @finder }
  end

  # Resolves every name to these pairs of IP address and port, and returns the list to which it adds the names.
  def resolve_to(*addresses)
    names = []
    Addrinfo.define_singleton_method(:getaddrinfo) do |name, *|
      names << name
      addresses.map { |address| Addrinfo.tcp(*address) }
    end
    names
  end

  def call(client, count = 1) = count.times { client.enqueue("q", "job") }
  def cluster(*roles) = roles.map { |role| node(role) }.then { |nodes| [connect(*nodes.map(&:address)), *nodes] }

  # Starts calls that the node answers once @gate is closed. Each thread's value is the result or the error.
  def late_calls(client, node, count: 1, body: "job")
    tune(Qserver::Connection, LATE: 0.005)
    @gate = Queue.new
    node.on_call = -> { @gate.pop }
    calls = Array.new(count) do
      Thread.new do
        client.enqueue("q", body)
      rescue Qserver::Error => e
        e
      end
    end
    @threads.concat(calls)
    await("the calls") { @gate.num_waiting == count }
    calls
  end

  def results(calls) = Timeout.timeout(120) { calls.map(&:value) }

  def test_call_moves_to_the_leader_after_a_second_and_other_clients_go_straight_there
    dead = TCPServer.open("127.0.0.1", 0) { |listener| "127.0.0.1:#{listener.addr[1]}" }
    follower = node("follower")
    leader = node("leader")
    first, second = Array.new(2) { connect(follower.address, dead, leader.address) }
    call(first, 2)
    assert_empty leader.conversations

    @now += 1
    [first, second].each { |client| call(client, 3) }
    assert_equal [%w[ms ms]], follower.calls
    assert_equal [3, 3], leader.calls.map(&:size)
    assert_equal 2, leader.questions
  end

  def test_silent_host_delays_one_call
    follower = node("follower")
    silent = node(:silent)
    clients = Array.new(3) { connect(follower.address, silent.address) }
    clients.each { |client| call(client) }
    @now += 1
    tune(Qserver::Servers, SHORT_TIMEOUT: 0.05) # only for the search, because the clients exist already
    Timeout.timeout(120) { clients.each { |client| call(client, 2) } }
    await("the search") { silent.conversations.any? }
    assert_equal 1, silent.conversations.size
  end

  def test_search_waits_for_one_lookup_and_the_next_goes_on
    follower = node("follower")
    leader = node("leader")
    client = connect(follower.address, "b.test:1", "c.test:1", "d.test:#{leader.port}")
    call(client)

    resolve_to(["127.0.0.1", leader.port])
    Lookup.call("d.test", leader.port)
    Lookup.stub(:refresh, ->(name, _, timeout) { @now += timeout if name.start_with?("b", "c") }) do
      waits = Array.new(3) { (@now += 60).then { |start| call(client) && (@now - start) } }
      assert_equal [600, 600, 0], waits
    end
    assert_equal [%w[ms]], leader.calls
  end

  # Makes each lookup wait for an IP address or an error, which the test pushes to the queue that this returns.
  def slow_resolver
    answers = Queue.new
    Addrinfo.define_singleton_method(:getaddrinfo) do |*|
      answers.pop.then { |ip| ip.is_a?(String) ? [Addrinfo.tcp(ip, 1)] : raise(ip) }
    end
    answers
  end

  def test_late_lookup_is_shared_and_serves_the_next_question
    late = Qserver::Servers::Server.new(["late.test", 1], ["127.0.0.1", 1])
    servers = Qserver::Servers.new([late.host, ["other.test", 1]], 1.0)
    answers = slow_resolver
    3.times { assert_nil servers.another(late, 0.01) }
    await("one lookup") { answers.num_waiting == 1 }

    answers << "127.0.0.2"
    await("its result") { Lookup.remembered("other.test", 1).any? }
    assert_equal ["127.0.0.2", 1], servers.another(late, 0.01).address
    assert Timeout.timeout(120) { (@now += 600) && servers.another(late, 600.0) }, "it waits for a lookup only once"
  end

  def test_new_connection_falls_back_on_remembered_addresses
    tune(Qserver::Servers, SHORT_TIMEOUT: 0.01)
    servers = Qserver::Servers.new([["a.test", 1]], 1.0)
    first = -> { Timeout.timeout(10) { servers.round({}) { |server| break server } } }
    answers = slow_resolver << "127.0.0.2" << SocketError
    server = first.call
    assert_equal server, first.call
    assert_empty Lookup.instance_variable_get(:@threads), "a first call starts no thread"

    servers.current = server
    assert_equal server, first.call
    answers << "127.0.0.3"
    await("the new address") { Lookup.remembered("a.test", 1) == [["127.0.0.3", 1]] }
  end

  def test_lookup_is_silent_and_can_do_without_a_thread
    slow_resolver << ArgumentError << "127.0.0.2"
    assert_silent { Lookup.refresh("a.test", 1, 600.0) }
    Thread.stub(:new, -> { raise ThreadError }) { Lookup.refresh("a.test", 1, 600.0) }
    assert_equal [["127.0.0.2", 1]], Lookup.remembered("a.test", 1)
  end

  def test_search_for_a_name_that_only_this_process_knows_needs_no_standard_output
    follower = node("follower")
    leader = node("leader")
    client = connect(follower.address, "b.test:1")
    call(client)
    resolve_to(["127.0.0.1", leader.port])
    @now += 1
    $stdout.stub(:flush, -> { raise IOError }) { call(client) }
    assert_equal [%w[ms]], leader.calls
  end

  def test_pause_doubles_until_the_leader_changes_and_the_follower_stays_connected
    client, follower, other = cluster("follower", "joining")
    call(client)
    @now += 1
    call(client)
    [1, 2, 4, 8, 16, 32, 60, 60].each.with_index(1) do |pause, searches|
      { 0.74 => searches, 0.27 => searches + 1 }.each do |part, wanted|
        @now += pause * part
        call(client)
        assert_equal wanted, other.questions, "pause of #{pause} s"
      end
    end
    assert_equal [18], follower.calls.map(&:size)

    @leader_name = "second"
    client.close
    call(client)
    @now += 1
    call(client)
    assert_equal 10, other.questions
  end

  def test_no_search_without_a_cluster
    [nil, :refusing].each do |role|
      client, first, other = cluster(role, "leader")
      2.times { call(client) && @now += 1 }
      assert_equal [%w[ms ms]], first.calls, role.inspect
      assert_empty other.conversations, role.inspect
    end
  end

  def test_leader_that_fails_leaves_the_call_to_its_follower
    client, follower, leader = cluster("follower", "leader")
    leader.on_call = -> { raise IOError }
    call(client)
    @now += 1
    call(client, 2)
    assert_equal [%w[ms]], leader.calls.uniq
    assert_equal [%w[ms], %w[ms ms]], follower.calls
  end

  def test_dual_stack_name_is_a_single_address
    follower = node("follower")
    names = resolve_to(["127.0.0.1", follower.port], ["::1", follower.port])
    call(connect("queue.test:1"), 2)
    assert_equal 0, follower.questions
    assert_equal ["queue.test"], names
  end

  def test_name_is_searched_in_the_family_in_use
    follower = node("follower")
    leader = node("leader")
    client = connect("queue.test:1")
    names = resolve_to(["127.0.0.1", follower.port], ["::1", leader.port], ["127.0.0.1", leader.port])
    2.times { call(client) && @now += 1 }
    assert_equal ["queue.test"] * 2, names
    assert_equal [%w[ms]], leader.calls
    assert_equal "127.0.0.1", @finder.leader.address.first
  end

  def test_finder_is_shared_only_with_the_same_login_and_tls_settings
    url = Qserver::URL.new("qserver://user:secret@one.test,two.test")
    assert_same Finder.shared(url), Finder.shared(url.with(timeout: 1, prefix: "other"))

    urls = [url, Qserver::URL.new("qservers://user:secret@one.test,two.test")]
    urls += %i[user password ca cert key].map { |name| url.with(name => "other") }
    assert_equal urls.size, urls.map { |each| Finder.shared(each) }.uniq.size
    refute_includes Finder.instance_variable_get(:@shared).inspect, "secret"
  end

  # Returns a client that holds a job at a follower and is due to move, that job and both nodes.
  def job_at_follower
    @finder = Finder.new
    client, follower, leader = cluster("follower", "joining")
    job = client.reserve("q")
    leader.role = "leader"
    @now += 1
    [client, job, follower, leader]
  end

  def test_connection_moves_only_after_its_job_has_ended
    settlements = { "md" => ->(client, job) { client.ack(job) }, "ms" => ->(client, job) { client.fail(job, "bad") } }
    settlements.each do |verb, settle|
      client, job, follower, leader = job_at_follower
      client.extend_lease(job, 30)
      settle.call(client, job)
      call(client)
      assert_equal [["mg", "mg", "mg", verb]], follower.calls
      assert_equal [%w[ms]], leader.calls
    end
  end

  def test_ack_goes_alone_before_a_move
    client, job, follower, leader = job_at_follower
    acked, job = client.ack_and_reserve(job, "q")
    assert acked
    assert_equal "job", job.body
    assert_equal [%w[mg mg md]], follower.calls
    assert_equal [%w[mg mg]], leader.calls
  end

  # The second case is a stuck write, and the third is the lease extender's.
  def test_late_call_moves_once_another_leader_is_named
    [[Finder.new, 1], [Finder.new, 16 << 20], [nil, 1]].each do |finder, size|
      @finder = finder
      client, frozen, other = cluster("leader", "follower")
      calls = late_calls(client, frozen, body: "x" * size)
      @leader_name = @leader_name.succ
      @now += 1
      assert_equal [1], results(calls)
      assert_equal [%w[ms]], other.calls
    end
  end

  def test_slow_leader_is_kept_and_its_followers_share_one_question_a_second
    client, slow, *followers = cluster("leader", "follower", "follower")
    calls = late_calls(client, slow, count: 5)
    ["first", nil, nil].each.with_index(1) do |name, questions|
      await("question #{questions}") { followers.sum(&:questions) >= questions }
      @leader_name = name
      @now += 1
    end
    await("the last question") { followers.sum(&:questions) >= 4 }

    @gate.close
    assert_equal [1] * 5, results(calls)
    assert_equal [2, 2], followers.map(&:questions)
    assert_empty followers.flat_map(&:calls)
  end

  def test_search_and_question_ask_only_current_addresses
    follower, old, new = %w[follower leader leader].map { |role| node(role) }
    client = connect(follower.address, "b.test:1")
    call(client)
    repoint = lambda do
      resolve_to(["127.0.0.1", old.port])
      Lookup.call("b.test", 1)
      resolve_to(["127.0.0.1", new.port])
    end

    repoint.call
    @now += 1
    call(client)
    assert_equal [[], [%w[ms]]], [old.conversations, new.calls]

    repoint.call
    late = Qserver::Servers::Server.new(["late.test", 1], ["127.0.0.1", 1])
    assert_equal new.port, Qserver::Servers.new([late.host, ["b.test", 1]], 1.0).another(late, 600.0).address.last
  end

  def test_questions_do_not_extend_the_timeout
    client, slow, follower = cluster("leader", "follower")
    calls = late_calls(client, slow)
    await("the question") { follower.questions == 1 }
    follower.on_call = -> { raise IOError }
    @now += 600
    assert_match(/no response within 600/, results(calls).first.message)
  end

  def test_answer_does_not_apply_to_a_newer_connection
    told = Struct.new(:leader_name, :asked_at)
    assert @finder.replaced?(told.new("first", @now - 1)) { "second" }
    assert @finder.replaced?(told.new("first", @now - 1)) { flunk "it asked twice in a second" }
    refute @finder.replaced?(told.new("third", @now + 0.5)) { flunk "it asked twice in a second" }
  end

  def test_response_that_arrives_during_the_question_is_used
    tune(Qserver::Connection, LATE: 0)
    ours, theirs = UNIXSocket.pair.each { |socket| @sockets << socket }
    connection = Qserver::Connection.new(nil, 600.0)
    connection.instance_variable_set(:@socket, ours)
    connection.on_late = ->(_) { theirs.write("HD\r\n").positive? }
    assert_equal "HD", connection.read_line
  end
end
