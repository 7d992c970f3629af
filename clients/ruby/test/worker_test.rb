# What client_test.rb cannot cover, because that also runs against the previous release.
require_relative "test_helper"
require_relative "support"
require "active_support"
require "active_support/ordered_options"
require "logger"
require "stringio"

TestServer.start

class WorkerTest < Minitest::Test
  include Support

  # Runs a worker until no job is ready or reserved.
  def work(signals: [], **options, &handler)
    worker = Qserver::Worker.new(queue, backoff: 3600, logger: Logger.new(File::NULL), **options, &handler)
    thread = Thread.new { worker.run(signals: signals) }
    await("the jobs") { !thread.alive? || counts.slice(:ready, :reserved).empty? }
  ensure
    worker.stop
    thread.join
  end

  def test_times_and_last_attempt
    now = Time.now
    configure(max_deliveries: 2)
    client.enqueue_all([{ queue: queue, body: "", at: now + 3600 }])
    client.enqueue(queue, "", at: now - 3600)
    assert_equal({ ready: 1, delayed: 1 }, counts)
    [false, true].each do |last|
      job = client.reserve(queue, wait: 60)
      assert_equal last, job.last_attempt?
      assert_includes (now - 0.001)..Time.now, job.enqueued_at
      client.fail(job, "no", backoff: 0.001)
    end

    [{ at: now, delay: 0 }, { at: 60 }, { at: now + 3600, ttl: 60 }].each do |options|
      assert_raises(ArgumentError) { client.enqueue(queue, "", **options) }
    end
  end

  # The workers run together, because each waits five seconds for a handler.
  def test_shutdown_deadline_releases_unfinished_jobs
    configure(max_deliveries: 1)
    started = Queue.new
    runs = { %w[ignores] => { inline: true }, %w[rescues] => { inline: true },
             %w[ignores returns raises succeeds] => { concurrency: 4 } }.map do |bodies, options|
      bodies.each { |body| client.enqueue(queue, body) }
      worker = Qserver::Worker.new(queue, shutdown_timeout: 0.1, logger: Logger.new(File::NULL), **options) do |job|
        started << job
        sleep if %w[ignores rescues].include?(job.body)
        sleep 0.01 until job.body == "succeeds" ? counts[:ready] : job.lost?
        raise Qserver::PermanentError if job.body == "raises"
      rescue Exception # rubocop:disable Lint/RescueException
        raise unless job.body == "rescues"
      end
      [worker, Thread.new { worker.run(signals: []) }].tap { bodies.each { started.pop } }
    end

    runs.each { |worker, _| worker.stop }
    runs.each { |_, thread| assert thread.join(60) }
    assert_equal({ ready: 5 }, counts)
    assert_equal [0] * 5, (messages("ready").map { |message| message["deliveries"] })
  end

  def test_second_signal_releases_the_job
    configure(max_deliveries: 1)
    client.enqueue(queue, "")
    ["worker.run", "Qserver::Supervisor.new([worker], shutdown_timeout: nil).run"].each do |run|
      code = "worker = Qserver::Worker.new(ARGV[0]) { |job| puts :started; $stdout.flush; sleep 0.01 until job.lost? }; #{run}"
      IO.popen([RbConfig.ruby, "-I#{__dir__}/../lib", "-rqserver/cli", "-e", code, queue], err: File::NULL) do |worker|
        worker.gets
        %w[TERM INT].each { |signal| Process.kill(signal, worker.pid) }
        sleep 1
        assert_equal({ reserved: 1 }, counts, "a prompt repeat is no second signal")
        Process.kill("TERM", worker.pid)
        await("the release") { counts == { ready: 1 } }
        assert_equal 0, messages("ready").first["deliveries"]
      ensure
        Process.kill("KILL", worker.pid)
      end
    end
  end

  def test_start_line_names_the_prefix
    log = StringIO.new
    logger = Logger.new(log, formatter: ->(*, line) { "#{line}\n" })
    worker = Qserver::Worker.new(%w[a b], url: "ann:secret@%2Fno-socket?prefix=app:", logger: logger) { nil }
    worker.stop
    worker.run(signals: [])
    assert_equal "qserver: worker starting: server /no-socket, queues a,b (prefix app:)\n", log.string.lines.first
  end

  def test_error_keeps_the_frames_of_the_application
    client.enqueue(queue, "job")
    work { raise RuntimeError, "broken", ["<internal:kernel>:1", "/app/models/card.rb:2", "/app/jobs/charge_job.rb:3"] }
    assert_equal "RuntimeError: broken\n/app/models/card.rb:2\n/app/jobs/charge_job.rb:3", messages("delayed").first["error"]
  end

  def test_position_after_a_release
    { ->(job) { client.fail(job, "no", backoff: 0.001) } => "ba",
      ->(job) { client.fail(job, "no", backoff: 0.001, position: :keep) } => "ab",
      ->(job) { client.requeue(job, delay: 0.001) } => "ba",
      ->(job) { client.requeue(job) } => "ab" }.each do |release, order|
      %w[a b].each { |body| client.enqueue(queue, body) }
      assert release.call(client.reserve(queue, lease: 600))
      await("the delay") { counts == { ready: 2 } }
      assert_equal order, Array.new(2) { client.reserve(queue, lease: 600).tap { |job| client.ack(job) }.body }.join
    end
  end

  # As when another thread's native code holds the global VM lock while the job arrives.
  def test_job_whose_lease_expires_before_it_starts
    client.enqueue(queue, "job")
    attempts = []
    worker = Qserver::Worker.new(queue, lease: 1, logger: Logger.new(File::NULL)) do |job|
      attempts << job.attempt
      worker.stop
    end
    stall = ->(job) { await("the expiry") { !counts[:reserved] } if job&.attempt == 1 }
    worker.define_singleton_method(:next_job) { |client| super(client).tap(&stall) }
    worker.run(signals: [])
    assert_operator attempts.first, :>, 1
  end

  def test_job_that_ends_its_thread
    %w[exit exit good].each { |body| client.enqueue(queue, body) }
    work { |job| Thread.exit if job.body == "exit" }
    assert_equal [{ delayed: 2 }, 2], [counts, failed_attempts]
  end

  def test_timeout_that_an_ensure_clause_cancels
    2.times { client.enqueue(queue, "job") }
    work(timeout: 0.1) do
      sleep
    ensure
      raise "cleanup"
    end
    assert_equal [{ delayed: 2 }, 2], [counts, failed_attempts]
  end

  def test_forked_child_that_returns_from_the_job
    client.enqueue(queue, "job")
    status = nil
    work(timeout: 60) { (pid = fork) ? status = Process.wait2(pid).last : at_exit { exit!(7) } }
    assert_equal [{}, 7], [counts, status&.exitstatus]
  end

  def test_wildcard_reserves_with_the_ack_on_the_thread_of_the_job
    20.times { client.enqueue(queue, "job") }
    acking = working = nil
    worker = Qserver::Worker.new(Qserver::QueueSelection.new("#{queue}*")) { (working = Thread.current) && nil }
    trace = TracePoint.new(:call) { acking = Thread.current }
    trace.enable(target: Qserver::Client.instance_method(:ack_and_wait))
    thread = Thread.new { worker.run(signals: []) }
    await("the jobs") { counts.empty? }
    assert_same working, acking
  ensure
    trace.disable
    worker.stop
    thread.join
  end

  # Runs a worker whose next job arrives only while a get is waiting, and returns its requests from the first ack on.
  def requests_without_backlog(queues, jobs)
    requests = []
    trace = TracePoint.new(:call) { |call| requests << call.binding.local_variable_get(:data).dup }
    trace.enable(target: Qserver::Connection.instance_method(:write))
    worker = Qserver::Worker.new(queues, lease: 600, logger: Logger.new(File::NULL)) { nil }
    thread = Thread.new { worker.run(signals: []) }

    jobs.times do |done|
      client.enqueue(queue, "job")
      await("the next get") { api("GET", "queues/#{queue}").values_at("acked_total", "waiters") == [done + 1, 1] }
    end
    requests.grep(/\Am[dg] /).drop_while { |request| !request.start_with?("md ") }
  ensure
    trace.disable
    worker.stop
    thread.join
  end

  # A slow machine can add gets that follow a miss, but none that polls.
  def test_one_request_per_job_without_a_backlog
    requests = requests_without_backlog(queue, 3)
    assert_equal 3, requests.grep(%r{\Amd .*\nmg \S+/t=1000ms}).size, requests
    assert_empty requests.grep(%r{/t=0ms})
  end

  # The lease extender would otherwise blame the finished job for a crash, or release it.
  def test_finished_job_is_not_held_while_the_get_waits
    client.enqueue(queue, "job")
    held = waiting = nil
    holds = TracePoint.new(:call) { |call| held = call.binding.local_variable_get(:job) }
    reads = TracePoint.new(:call) do |call|
      answered = call.binding.local_variable_get(:connection).buffered? # after a stall, the get no longer waits
      waiting = [*waiting, (held&.body unless answered)]
    end
    holds.enable(target: Qserver::Heartbeat.instance_method(:hold))
    reads.enable(target: Qserver::Client.instance_method(:read_job))
    work { nil }
    assert_equal [nil, nil], waiting.first(2)
  ensure
    [holds, reads].each(&:disable)
  end

  def test_lost_lease_is_reported_once_in_an_empty_queue
    %w[kept lost].each { |body| client.enqueue(queue, body) }
    log = StringIO.new
    work(logger: Logger.new(log)) { |job| client.ack(job) if job.body == "lost" }
    assert_equal 1, log.string.scan("lease lost").size, log.string
  end

  def test_handler_learns_of_a_cancellation
    client.enqueue(queue, "job", key: "export")
    seen = nil
    log = StringIO.new
    work(lease: 1.5, logger: Logger.new(log, level: :warn, formatter: ->(*, line) { line })) do |job|
      seen = [client.cancel(queue, "export", running: true), await("the loss") { job.lost? }]
      seen << Qserver::Client.new("#{__dir__}/no-socket", retry: 0).canceled?(job, 60) # it needs no server
      raise "too late"
    end
    assert_equal [[true, true, true], {}], [seen, counts]
    assert_match(/\Aqserver: queue \w+, message \d+: canceled\z/, log.string)
  end

  def test_failure_is_logged_while_the_question_about_a_cancellation_hangs
    client.enqueue(queue, "job")
    log = StringIO.new
    seen = Queue.new
    trace = TracePoint.new(:call) { seen << await("the log") { log.string[/RuntimeError: jam/] } }
    trace.enable(target: Qserver::Client.instance_method(:canceled?))
    work(lease: 600, logger: Logger.new(log)) { raise "jam" }
    assert_equal [{ delayed: 1 }, "RuntimeError: jam"], [counts, await("the question") { seen.pop unless seen.empty? }]
  ensure
    trace.disable
  end

  def test_job_that_has_stopped_for_a_mistaken_loss_is_not_acked
    client.enqueue(queue, "job")
    seen = []
    work(lease: 600) do |job|
      job.reservation.lose if seen.empty?
      seen << job.lost?
    end
    assert_equal [true, false], seen
  end

  def test_handled_error
    client.enqueue(queue, "job")
    work { raise Qserver::HandledError }
    assert_equal [{}, 1], [counts, failed_attempts]
  end

  def test_results_that_claim_every_method
    results = [ActiveSupport::OrderedOptions.new, Class.new { def respond_to?(*) = true }.new]
    results.size.times { client.enqueue(queue, "job") }
    work { results.shift }
    assert_empty counts
  end

  def test_finished_enumerator_is_not_repeated
    client.enqueue(queue, "job")
    work { [1, 2].each.each_slice(1) { nil } }
    assert_equal({ dead: 1 }, counts)
  end

  def test_forked_child_obeys_sigterm
    client.enqueue(queue, "job")
    status = nil
    work(signals: %w[TERM]) do
      ready, writer = IO.pipe
      pid = fork do
        writer.puts
        sleep 60
        exit!
      end
      ready.gets
      Process.kill("TERM", pid)
      _, status = Process.wait2(pid)
    end
    assert_equal Signal.list["TERM"], status.termsig
  end

  def test_failed_connection_is_no_unknown_outcome
    error = assert_raises(Qserver::UnavailableError) { Qserver::Client.new("#{__dir__}/no-socket", retry: 0).enqueue(queue, "job") }
    assert_match(/nothing was sent/, error.message)
  end

  # OpenSSL names the step at which a handshake was cut. An AuthenticationError would stop a worker.
  def test_interrupted_handshake_is_no_refused_certificate
    { "SSL_connect SYSCALL returned=5 errno=0 state=SSLv3/TLS read server certificate" => Qserver::UnavailableError,
      "SSL_connect returned=1 errno=0 state=error: certificate verify failed" => Qserver::AuthenticationError,
      "SSL_read: tlsv13 alert certificate required" => Qserver::AuthenticationError }.each do |message, type|
      pool = Qserver::Pool.new(client.url.with(retry: 0))
      pool.define_singleton_method(:handshake) { |*| raise IOError, message }
      assert_raises(type) { pool.with { nil } }
    end
  end

  # A repeated ack would report a lost lease.
  def test_ack_stands_if_its_reservation_fails
    ["", "CLIENT_ERROR user shop lacks take\r\n", "SERVER_ERROR no leader\r\n"].product([0, 60]) do |response, seconds|
      server = TCPServer.new("127.0.0.1", 0)
      acks = 0
      thread = Thread.new do
        while (socket = server.accept)
          ["END\r\n", "VERSION 2.0.0\r\n"].each { |greeting| socket.write(greeting) if socket.gets }
          next socket.close unless socket.gets&.start_with?("md ")

          2.times { socket.gets }
          socket.write("#{(acks += 1) == 1 ? "HD" : "NF"}\r\n#{response}")
          socket.close
        end
      end
      client = Qserver::Client.new("127.0.0.1:#{server.addr[1]}", timeout: 60, retry: seconds)
      assert_equal [[true, nil], 1], [client.ack_and_reserve(Qserver::Job.new(queue: queue, receipt: 1), queue), acks]
    ensure
      thread.kill.join
      server.close
    end
  end

  def test_refused_ack_releases_the_job_behind_it
    client.enqueue(queue, "behind")
    invalid = Qserver::Job.new(queue: queue, receipt: "invalid")
    assert_raises(Qserver::RefusedError) { client.ack_and_reserve(invalid, queue, lease: 600) }
    assert_equal({ ready: 1 }, counts)
    assert_equal 1, client.reserve(queue, lease: 600).attempt
  end

  def test_refused_ack_does_not_wait_for_the_get_behind_it
    invalid = Qserver::Job.new(queue: queue, receipt: "invalid")
    patient = Qserver::Client.new(timeout: 600)
    Timeout.timeout(60) do
      assert_raises(Qserver::RefusedError) { patient.ack_and_wait(invalid, queue, 600, 600, false) { flunk } }
    end
    client.enqueue(queue, "later")
    assert_equal 1, client.reserve(queue, lease: 600).attempt
  end

  # A server that is shutting down answers a get at once.
  def test_worker_pauses_between_empty_gets
    server = TCPServer.new("127.0.0.1", 0)
    worker = Qserver::Worker.new(queue, url: "127.0.0.1:#{server.addr[1]}?timeout=60", lease: 600) { nil }
    times = []
    2.times do # the worker and its lease extender
      Thread.new do
        (socket = server.accept).setsockopt(:TCP, :NODELAY, true)
        socket.each_line do |line|
          worker.stop if line.include?("/t=") && (times << Qserver::Backoff.now).size == 11
          socket.write({ "stats" => "END\r\n", "version" => "VERSION 2.0.0\r\n", "ms" => "HD\r\n", "mg" => "EN\r\n" }[line.split.first])
        end
      end
    end
    Timeout.timeout(120) { worker.run(signals: []) }
    assert_operator times.last - times.first, :>=, 0.2
  end
end
