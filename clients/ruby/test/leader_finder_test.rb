# How a client finds a cluster's leader and moves there. The servers are fakes, and no search sleeps.
require_relative "test_helper"
require_relative "support"

# A loaded machine must not make a fake seem slow.
{ Qserver::Servers => :SHORT_TIMEOUT, Qserver::Pool => :ROLE_TIMEOUT }.each do |owner, name|
  owner.send(:remove_const, name)
  owner.const_set(name, 600.0)
end

class LeaderFinderTest < Minitest::Test
  include Support
  Finder = Qserver::Pool::LeaderFinder
  GETADDRINFO = Addrinfo.method(:getaddrinfo)
  # conversations has the command lines of each connection. A role that is a Queue answers once it has an entry.
  Node = Struct.new(:port, :role, :conversations, :sockets) do
    def address = "127.0.0.1:#{port}"
    def searches = conversations.count { |lines| lines.include?("stats") }
    def calls = conversations.map { |lines| lines.grep(/\Am/).map { |line| line[0, 2] } }.reject(&:empty?)
  end

  def setup
    @threads = []
    @sockets = []
    @delays = delays = []
    @finder = Finder.new
    @finder.define_singleton_method(:sleep) { |seconds| delays << seconds }
    @finder.define_singleton_method(:jitter) { |_| 0.0 }
  end

  def teardown
    @finder.reset
    await_search
    @threads.each(&:kill).each(&:join)
    @sockets.each(&:close)
    Addrinfo.define_singleton_method(:getaddrinfo, GETADDRINFO)
  end

  def node(role)
    listener = TCPServer.new("127.0.0.1", 0)
    node = Node.new(listener.addr[1], role, [], [])
    @sockets << listener
    @threads << Thread.new do
      loop { listener.accept.then { |socket| @threads << Thread.new { converse(node, socket) } } }
    end
    node
  end

  def converse(node, socket)
    socket.setsockopt(:TCP, :NODELAY, true)
    node.sockets << socket
    node.conversations << (lines = [])
    while (line = socket.gets&.chomp)
      lines << line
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
      role = node.role.is_a?(Queue) ? node.role.pop : node.role
      role ? "STAT cluster_role #{role}\r\nEND" : "END"
    when "stats qserver" then "END"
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

  def search_thread = Thread.list.find { |thread| thread.name == "qserver leader search" }
  def call(client, count) = count.times { client.enqueue("q", "job") }

  def call_and_search(client, count = 100)
    call(client, count)
    await_search
  end

  def await_search = Timeout.timeout(120) { search_thread&.join }

  # Returns a client whose search waits for the answer of its second server, and that server.
  def stalled_search
    stalled = node(Queue.new)
    follower = node("follower")
    client = connect(follower.address, stalled.address)
    # The search must not inherit this mask.
    Thread.handle_interrupt(Object => :never) { call(client, 100) }
    await("the search") { stalled.searches == 1 }
    [client, stalled, follower]
  end

  def test_hundredth_call_starts_a_search_that_skips_a_dead_address
    dead = TCPServer.open("127.0.0.1", 0) { |listener| "127.0.0.1:#{listener.addr[1]}" }
    follower = node("follower")
    leader = node("leader")
    client = connect(follower.address, dead, leader.address)

    call_and_search(client, 99)
    assert_empty @delays
    call_and_search(client, 1)
    call_and_search(client, 200)
    assert_equal [100], follower.calls.map(&:size)
    assert_equal [200], leader.calls.map(&:size)
    assert_equal [["stats qserver", "stats"]], leader.conversations.first(1)
    assert_equal 1, @delays.size
  end

  def test_pause_doubles_until_a_failure
    follower = node("follower")
    client = connect(follower.address, node("joining").address)
    clock = Qserver::Backoff.method(:now)
    Qserver::Backoff.define_singleton_method(:now) { 0.0 }

    9.times { call_and_search(client) }
    call_and_search(client, 99)
    assert_equal [0, 1, 2, 4, 8, 16, 32, 60, 60], @delays

    @delays.clear
    follower.sockets.each(&:close)
    2.times { call_and_search(client) }
    assert_equal [0, 1], @delays
  ensure
    Qserver::Backoff.define_singleton_method(:now, clock)
  end

  def test_server_outside_a_cluster_is_asked_once
    master = node(nil)
    other = node("leader")
    client = connect(master.address, other.address)
    3.times { call_and_search(client) }
    assert_equal 1, master.searches
    assert_empty other.conversations
  end

  def test_dual_stack_name_is_a_single_address
    follower = node("follower")
    names = resolve_to(["127.0.0.1", follower.port], ["::1", follower.port])
    call_and_search(connect("queue.test:1"), 200)
    assert_empty @delays
    assert_equal ["queue.test"], names
  end

  def test_name_with_several_addresses_is_searched_in_the_family_in_use
    follower = node("follower")
    leader = node("leader")
    resolve_to(["127.0.0.1", follower.port], ["::1", leader.port], ["127.0.0.1", leader.port])
    call_and_search(connect("queue.test:1"))
    assert_equal ["127.0.0.1", leader.port], @finder.leader.server.address

    in_use = @finder.leader.server
    candidates = Qserver::Servers.new([in_use.host], 1.0).candidates(in_use, {}).to_a
    assert_equal [leader.address, follower.address], (candidates.map { |server| server.address.join(":") })
  end

  def test_host_is_resolved_only_when_the_search_reaches_it
    leader = node("leader")
    names = resolve_to(["127.0.0.1", leader.port])
    call_and_search(connect("leader.test:1", "gone.test:1"))
    assert_equal 1, leader.searches
    assert_equal ["leader.test"], names
  end

  def test_hosts_with_one_address_cost_one_probe
    follower = node("follower")
    resolve_to(["127.0.0.1", follower.port])
    client = connect("one.test:1", "two.test:1")
    2.times { call_and_search(client) }
    assert_equal 1, follower.searches
  end

  def test_finder_is_shared_only_with_the_same_login_and_tls_settings
    url = Qserver::URL.new("qserver://user:secret@one.test,two.test")
    assert_same Finder.shared(url), Finder.shared(url.with(timeout: 1, prefix: "other"))

    urls = [url, Qserver::URL.new("qservers://user:secret@one.test,two.test")]
    urls += %i[user password ca cert key].map { |name| url.with(name => "other") }
    assert_equal urls.size, urls.map { |each| Finder.shared(each) }.uniq.size
    refute_includes Finder.instance_variable_get(:@shared).inspect, "secret"
  end

  def test_leader_that_left_dns_causes_no_loop
    follower = node("follower")
    resolve_to(["127.0.0.1", follower.port], ["127.0.0.1", node("leader").port])
    client = connect("queue.test:1")
    call_and_search(client)

    resolve_to(["127.0.0.1", follower.port])
    call(client, 3)
    assert_equal [100, 3], follower.calls.map(&:size)
  end

  def test_close_ends_the_search
    client, stalled, = stalled_search
    client.close
    await("the end of the search") { search_thread.nil? }
    assert_nil @finder.leader
  ensure
    stalled&.role&.close
  end

  def test_failure_discards_the_result_of_a_running_search
    client, stalled, follower = stalled_search
    search_thread.define_singleton_method(:kill) { self } # as if its answer had arrived just before the failure
    follower.sockets.each(&:close)
    call(client, 1)

    stalled.role << "leader"
    await_search
    assert_nil @finder.leader
  end

  def test_connection_that_broke_before_its_move_forgets_the_leader
    follower = node("follower")
    client = connect(follower.address, node("leader").address)
    call_and_search(client)
    refute_nil @finder.leader

    follower.sockets.each(&:close)
    idle = client.instance_variable_get(:@pool).instance_variable_get(:@idle)
    await("the end of the connection") { idle.none?(&:reusable?) }
    call(client, 1)
    assert_nil @finder.leader
  end

  def test_move_skips_a_dead_first_host
    dead = TCPServer.open("127.0.0.1", 0) { |listener| "127.0.0.1:#{listener.addr[1]}" }
    leader = node("leader")
    client = connect(dead, node("follower").address, leader.address)
    3.times { call_and_search(client) }
    assert_equal [200], leader.calls.map(&:size)
    assert_equal 1, @delays.size
  end

  def test_fork_starts_afresh_and_leaves_the_parent_searching
    client, stalled, = stalled_search
    assert search_thread.thread_variable_get(:fork_safe), "Puma would warn of the thread"
    client.instance_variable_get(:@pool).send(:close_idle) # an inherited connection would count as a failure

    child = fork do
      call(client, 100)
      exit!(await("the child's search") { @delays.size == 2 })
    ensure
      exit!(false)
    end
    assert_predicate Process.wait2(child).last, :success?

    2.times { stalled.role << "leader" }
    await_search
    assert_equal stalled.port, @finder.leader.server.address.last
  end

  def test_call_succeeds_without_a_thread_for_the_search
    client = connect(node("follower").address, node("leader").address)
    call(client, 99)
    producer = Thread.new do
      ThreadGroup.new.add(Thread.current).freeze
      client.enqueue("q", "job")
    end
    assert_equal 1, producer.value
    assert_empty @delays

    call_and_search(client)
    refute_nil @finder.leader
  end

  def test_each_connection_moves_at_its_own_time
    call_and_search(connect(node("follower").address, node("leader").address))
    @finder.singleton_class.remove_method(:jitter)
    other = Qserver::Servers::Server.new(["other.test", 1], nil)
    connections = Array.new(20) { Qserver::Connection.new(other, 1.0) }
    connections.each { |connection| @finder.move_due?(connection) }

    delays = connections.map { |connection| connection.move_at - @finder.leader.found_at }
    assert_operator delays.uniq.size, :>, 1
    assert_empty(delays.reject { |delay| delay.between?(0, 1) })
    connections.first.move_at += 3600
    refute @finder.move_due?(connections.first)
  end

  def test_connection_moves_only_after_its_job_has_ended
    settlements = { "md" => ->(client, job) { client.ack(job) }, "ms" => ->(client, job) { client.fail(job, "bad") } }
    settlements.each do |verb, settle|
      follower = node("follower")
      leader = node("leader")
      client = connect(follower.address, leader.address)
      job = client.reserve("q")
      call_and_search(client, 99)

      client.extend_lease(job, 30)
      settle.call(client, job)
      call(client, 1)
      assert_equal [["mg", verb]], (follower.calls.map { |verbs| verbs.last(2) })
      assert_equal [%w[ms]], leader.calls
      client.close
    end
  end

  def test_ack_goes_alone_before_a_move
    follower = node("follower")
    leader = node("leader")
    client = connect(follower.address, leader.address)
    job = client.reserve("q")
    call_and_search(client, 99)

    acked, job = client.ack_and_reserve(job, "q")
    assert acked
    assert_equal "job", job.body
    assert_equal [%w[ms md]], (follower.calls.map { |verbs| verbs.last(2) })
    assert_equal [%w[mg mg]], leader.calls
  end
end
