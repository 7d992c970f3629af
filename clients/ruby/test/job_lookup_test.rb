# Finding and canceling jobs by ID, and a queue's latency.
require_relative "test_helper"
require_relative "support"
require "qserver/job_lookup"

TestServer.start

class JobLookupTest < Minitest::Test
  include Support

  def test_waiting_jobs
    client.enqueue(queue, "other")
    [{}, { delay: 3600 }, { group: "a" }, { key: "k", delay: 3600 }].product([queue, "{#{queue}}", nil]) do |options, given|
      id = client.enqueue(queue, "é", **options)
      job = client.find_job(id.to_s, queue: given)
      assert_equal [id, queue, options[:delay] ? :delayed : :ready, "é"], job.to_a.first(4)
      assert_in_delta 3600, job.due_at - job.enqueued_at, 60 if options[:delay]
      assert_equal [true, { ready: 1 }], [client.cancel_job(id.to_s, queue: given), counts]
      assert_equal [nil, false], [client.find_job(id, queue: given), client.cancel_job(id, queue: given)]
    end
  end

  def test_running_and_dead_jobs_stay
    id = client.enqueue(queue, "job")
    job = client.reserve(queue, lease: 600)
    assert_equal [false, :reserved], [client.cancel_job(id), client.find_job(id).state]
    client.bury(job, "no")
    assert_equal [false, :dead], [client.cancel_job(id), client.find_job(id).state]
  end

  # Runs the block between finding the job and deleting it.
  def cancel_after(id, &change)
    lookup = Qserver::JobLookup.new(client.url, Qserver::Admin.new(client.url), id)
    lookup.define_singleton_method(:locate) { |queue| super(queue).tap(&change) }
    lookup.cancel(queue)
  end

  def test_job_that_changes_its_state_meanwhile
    assert cancel_after(client.enqueue(queue, "job")) { client.requeue(client.reserve(queue, lease: 600), delay: 3600) }
    refute cancel_after(client.enqueue(queue, "job")) { client.reserve(queue, lease: 600) }
    assert_equal({ reserved: 1 }, counts)
  end

  # Cancels a new job, and answers the first requests for an action with these errors.
  def cancel_despite(*errors)
    admin = Qserver::Admin.new(client.url)
    admin.define_singleton_method(:call) do |method, *rest|
      next super(method, *rest) unless method == "POST" && errors.any?

      body = JSON.generate(errors.shift)
      Net::HTTPServiceUnavailable.new("1.1", "503", "").tap { _1.define_singleton_method(:body) { body } }
    end
    Qserver::JobLookup.new(client.url, admin, client.enqueue(queue, "job")).cancel(queue)
  end

  def test_only_a_refused_action_is_repeated
    text = "16 actions are running"
    assert cancel_despite({ error: "busy", code: "unavailable", applied: "no" }, { error: text, code: "unavailable", applied: "no" })
    assert_raises(Qserver::UnavailableError) { cancel_despite({ error: text, code: "unavailable", applied: "unknown" }) }
  end

  def test_concurrent_cancellations
    ids = client.enqueue_all([{ queue: queue, body: "job" }] * 30)
    results = (ids * 2).map { |id| Thread.new { client.cancel_job(id, queue: queue) } }.map(&:value)
    assert_equal [30, {}], [results.count(true), counts]
  end

  def test_other_jobs_stay
    id = client.enqueue(queue, "job")
    [nil, "", false, 0].each { |none| assert_equal [nil, false], [client.find_job(none), client.cancel_job(none)] }
    ["#{id}ab", "#{id},1", id + 0.5, -1].each { |bad| assert_raises(ArgumentError) { client.cancel_job(bad) } }
    refute client.cancel_job(id, queue: "other")
    [queue, nil].each { |given| refute Qserver::Client.new(prefix: "shop.").cancel_job(id, queue: given) }
    assert_raises(Qserver::RefusedError) { Qserver::Client.new(TestServer.new.url, admin: ENV.fetch("TEST_HTTP")).cancel_job(id) }
    assert_equal({ ready: 1 }, counts)
  end

  def test_names_and_large_bodies
    body = "\xFF".b * 70_000
    [client, Qserver::Client.new(prefix: "shop:")].product(%w[.. é+%?#]) do |producer, name|
      id = producer.enqueue(name, body)
      assert_equal [name, body], producer.find_job(id).to_h.values_at(:queue, :body)
      assert producer.cancel_job(id, queue: name)
    end
  end

  def test_missing_permission_is_an_error
    rights = %w[put put,count put,see]
    rights.each_with_index do |right, index|
      IO.popen(%W[#{TestServer::PROGRAM} passwd -rights #{right}=* #{SCRATCH}/users u#{index}], "w", %i[out err] => File::NULL) { _1.puts("s3cret") }
    end
    server = TestServer.new("-auth-file", "#{SCRATCH}/users")
    rights.each_index do |index|
      user = Qserver::Client.new(server.url, admin: server.http, user: "u#{index}", password: "s3cret")
      assert_raises(Qserver::PermissionError, rights[index]) { user.cancel_job(user.enqueue(queue, "job")) }
    end
  end

  def test_job_in_a_hidden_queue_is_not_reported_as_gone
    users = "#{SCRATCH}/partial_users"
    command = [TestServer::PROGRAM, "passwd", "-rights", "put=mail,shop.a* manage=shop.*", users, "ann"]
    IO.popen(command, "w", %i[out err] => File::NULL) { _1.puts("s3cret") }
    server = TestServer.new("-auth-file", users)
    login = { admin: server.http, user: "ann", password: "s3cret" }
    user = Qserver::Client.new(server.url, **login)

    hidden = user.enqueue("mail", "job")
    assert_raises(Qserver::PermissionError) { user.find_job(hidden) }
    assert_raises(Qserver::PermissionError) { user.cancel_job(hidden) }

    visible = user.enqueue("shop.a", "job")
    assert user.cancel_job(visible)
    assert_nil user.find_job(visible, queue: "shop.a")
    assert_nil Qserver::Client.new(server.url, prefix: "shop.", **login).find_job(visible)
  end

  def test_http_port_that_refuses_the_login_is_passed
    users = "#{SCRATCH}/stale_users"
    IO.popen([TestServer::PROGRAM, "passwd", users, "ann"], "w", %i[out err] => File::NULL) { _1.puts("revoked") }
    stale = TestServer.new("-auth-file", users).http
    id = client.enqueue(queue, "job")
    find = lambda do |*ports|
      Qserver::Client.new(admin: ports.join(","), user: "ann", password: "s3cret").find_job(id, queue: queue)
    end

    refute_nil find.call(stale, ENV.fetch("TEST_HTTP"))
    closed = TCPServer.open("127.0.0.1", 0) { |listener| listener.local_address.inspect_sockaddr }
    error = assert_raises(Qserver::UnavailableError) { find.call(stale, closed) }
    assert_includes error.message, "the login is that of the qserver URL"
  end

  def test_latency
    assert_equal 0, client.latency(queue)
    started = Time.now
    [queue, "paused", "grouped", "grouped"].each { |name| client.enqueue(name, "job", group: "a", group_limit: 1) }
    [queue, "grouped"].each { |name| client.reserve(name, lease: 600) }
    api("POST", "queues/paused/pause", {})
    client.enqueue("overtaken", "job")
    client.enqueue("delayed", "job", delay: 1.1)
    await("the delay") { client.counts("delayed")[:ready] == 1 }
    assert_equal 0, client.latency(queue)
    assert_operator client.latency("delayed"), :<=, Time.now - started - 1
    client.enqueue("overtaken", "urgent", priority: 1)
    assert_equal 0, client.latency("grouped")
    %w[paused overtaken].each { |name| assert_operator client.latency(name), :>=, 1, name }
  end
end
