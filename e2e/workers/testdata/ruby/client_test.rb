# The client and the worker, with every call checked against the installed gem's signatures.
ENV["RBS_TEST_TARGET"] = "Qserver::*"
ENV["RBS_TEST_OPT"] = "-ropenssl -roptparse -I #{Gem::Specification.find_by_name("qserver").gem_dir}/sig"
ENV["RBS_TEST_LOGLEVEL"] = "error"
require "rbs/test/setup"
require_relative "support"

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

  def test_ack_failed_and_delayed_requeue
    client.enqueue(queue, "job")
    assert client.requeue(client.reserve(queue, lease: 600), delay: 0.001)
    job = client.reserve(queue, wait: 50, lease: 600)
    client.close # a new connection has not learned which options the server lacks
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

exit Minitest.run(ARGV)
