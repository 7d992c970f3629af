# The client and the worker, with every call checked against the gem's signatures. It also runs against the previous release.
require_relative "test_helper"
ENV["RBS_TEST_TARGET"] = "Qserver::*"
ENV["RBS_TEST_OPT"] = "-ropenssl -roptparse -I #{__dir__}/../sig"
ENV["RBS_TEST_LOGLEVEL"] = "error"
require "rbs/test/setup"
require_relative "support"

TestServer.start("-allow-flush-all")

class ClientTest < Minitest::Test
  include Support

  def test_signatures_are_enforced
    assert_raises(RBS::Test::Tester::TypeError) { client.counts(1) }
  end

  def test_life_of_a_job
    id = client.enqueue(queue, "é", priority: 1, ttl: 3600, dedup: "a", trace: "t")
    assert_nil client.enqueue(queue, "é", dedup: "a")
    job = client.reserve([:other, queue], wait: 1, lease: 600)
    assert_equal ["é", queue, id, 1, "t"], job.to_h.values_at(:body, :queue, :id, :attempt, :trace)
    assert client.extend_lease(job, 600)
    assert client.requeue(job)
    refute client.ack(job)
    assert client.fail(client.reserve(queue, lease: 600), "first", backoff: 0.001)
    job = client.reserve(queue, wait: 50, lease: 600)
    assert_equal [2, "first"], [job.attempt, job.previous_error]
    assert client.bury(job, "second")
    assert_equal({ dead: 1 }, counts)
  end

  def test_refusal_outlasts_a_lost_connection
    listener = TCPServer.new("127.0.0.1", 0)
    server = Thread.new do
      ["NS\r\n", "HD c1\r\nHD c2\r\n"].each do |responses|
        socket = listener.accept
        ["END\r\n", "VERSION 2.0.0\r\n"].each { |response| socket.write(response) if socket.gets }
        socket.gets("last\r\n")
        socket.write(responses)
        socket.close
      end
    end
    producer = Qserver::Client.new("qserver://127.0.0.1:#{listener.addr[1]}?timeout=60&retry=60")
    messages = { "first" => "a", "second" => "a", "last" => "b" }.map { |body, group| { queue: queue, body: body, group: group } }
    error = assert_raises(Qserver::BulkError) { producer.enqueue_all(messages) }
    assert_equal [Qserver::QueueFullError, Qserver::QueueFullError, Integer], error.results.map(&:class)
  ensure
    server&.kill&.join
    listener&.close
  end

  def test_ack_and_reserve
    queues = ["#{queue}é", queue]
    client.enqueue_all([{ queue: queues.first, body: "a" }, { queue: queue, body: "\xFF".b }, { queue: queue, body: "é" }])
    first = client.reserve(queues, lease: 600)
    acked, second = client.ack_and_reserve(first, queues, lease: 600)
    assert_equal [true, "\xFF".b, queue], [acked, second.body, second.queue]
    acked, third = client.ack_and_reserve(first, queues, lease: 600)
    assert_equal [false, "é"], [acked, third.body]
    assert_equal [true, nil], client.ack_and_reserve(second, queues, lease: 600)
    assert_equal({ reserved: 1 }, counts)
  end

  def test_ack_is_answered_before_the_get_behind_it_waits
    client.enqueue(queue, "first")
    acked, second = client.ack_and_wait(client.reserve(queue, lease: 600), queue, 600, 600, false) do
      assert_empty counts
      client.enqueue(queue, "second")
    end
    assert_equal [true, "second"], [acked, second.body]
  end

  # An application may freeze the client that it keeps in a constant.
  def test_frozen_client_enqueues
    assert Qserver::Client.new.freeze.enqueue(queue, "job")
  end

  # Their commands do not fit in a key.
  def test_longest_queue_names
    [230, 250].each do |length|
      long = queue.ljust(length, "x")
      2.times { client.enqueue(long, "job", priority: 1) }
      acked, second = client.ack_and_reserve(client.reserve(long, lease: 600), long, lease: 600)
      assert_equal [true, long], [acked, second.queue]
    end
  end

  def test_reserve_sees_a_changed_list
    client.enqueue(queue, "job")
    queues = [+"#{queue}-other"]
    assert_nil client.reserve(queues)
    queues.first.replace(queue)
    assert_equal "job", client.reserve(queues).body
  end

  def test_ack_failed_and_delayed_requeue
    client.enqueue(queue, "job")
    assert client.requeue(client.reserve(queue, lease: 600), delay: 0.001)
    job = client.reserve(queue, wait: 50, lease: 600)
    assert client.ack_failed(job, "handled\r\nmn")
    refute client.ack_failed(job, "handled")
    assert_empty counts
  end

  def test_bulk_enqueue_and_purge
    configure(max_items: 1)
    error = assert_raises(Qserver::BulkError) { client.enqueue_all([{ queue: queue, body: "a", delay: 3600 }, { queue: queue, body: "b" }]) }
    assert_equal [Integer, Qserver::QueueFullError], error.results.map(&:class)
    assert_equal 1, client.purge(queue)
  end

  def test_bulk_enqueue_with_priorities
    ["é", "é" * 125].product(["紙\r\n", "\xFF", "\xFF".b, "é".encode("UTF-16LE")]) do |name, body|
      ids = client.enqueue_all([2, 1].map { |priority| { queue: name, body: body, priority: priority } })
      assert_equal ids.reverse.product([body.b]), Array.new(2) { client.reserve(name, lease: 600).then { |job| [job.id, job.body.b] } }
    end
  end

  def test_prefix
    shop = Qserver::Client.new(prefix: "shop.")
    reserve = -> { shop.reserve(%w[other shop.a], wait: 50, lease: 600) }
    shop.enqueue("shop.a", "")
    assert_equal [1, 1], [shop.counts("shop.a")[:ready], client.counts("shop.shop.a")[:ready]]
    assert shop.requeue(reserve.call)
    assert shop.fail(reserve.call, "no", backoff: 0.001)
    job = reserve.call
    assert_equal ["shop.a", true, true], [job.queue, shop.extend_lease(job, 600), shop.bury(job, "no")]
    shop.enqueue_all([{ queue: job.queue, body: "" }] * 3)
    assert_equal [true, true, 1], [shop.ack(shop.reserve("shop.a")), shop.ack_failed(reserve.call, "no"), shop.purge("shop.a")]
  end

  def test_embedded_worker
    client.enqueue_all(%w[good bad].map { |body| { queue: queue, body: body } })
    worker = Qserver::Worker.new(queue, timeout: 600, logger: Logger.new(File::NULL)) do |job|
      next if job.body == "good"

      worker.stop
      raise Qserver::PermanentError, "bad"
    end
    worker.run
    assert_equal({ dead: 1 }, counts)
  end
end
