# The worker's wait for the application's stores. e2e/differential plays real outages of PostgreSQL and Redis.
require_relative "test_helper"
TestServer.start
ENV["TEST_DATABASE"] = DATABASE = "#{SCRATCH}/shop.db"
require_relative "small_application"
require_relative "support"
require "minitest/mock"
require "qserver/active_job_worker"

ActiveRecord::Base.with_connection { |connection| connection.create_table(:orders) }
class Order < ActiveRecord::Base; end

class StoreJob < ActiveJob::Base
  cattr_accessor :action, :hooks

  retry_on KeyError, wait: 0, attempts: 2
  discard_on ActiveJob::DeserializationError, RangeError
  after_discard { hooks << :discarded }

  def perform(*) = action.call(self)
end

# Lets the worker's check find in SQLite what only a database server can do.
module FakeDatabase
  mattr_accessor :read_only, :on_connect

  def connect(config) = super.tap { FakeDatabase.on_connect&.call(config.configuration_hash) }
  def read_only?(_) = FakeDatabase.read_only

  Qserver.const_get(:DatabaseStore).prepend(self)
end

# Notes the delays of the jobs that are given back or passed over, and multiplies them by scale. With refusal, the
# server replies that to each note.
module ShortDelays
  mattr_accessor :delays, :passes, :scale, :refusal

  def requeue(job, delay: 0)
    ShortDelays.passes << delay if delay.positive?
    super(job, delay: delay * ShortDelays.scale)
  end

  private

  def requeue_with_error(job, error, delay)
    raise Qserver::Protocol.error(ShortDelays.refusal, "queue #{job.queue}") if ShortDelays.refusal

    ShortDelays.delays << delay
    super(job, error, delay * ShortDelays.scale)
  end

  Qserver::Client.prepend(self)
end

# Shortens the time between probes.
Qserver.const_get(:StoreWatch).define_method(:rand) { |_| 0.05 }

module PG
  class ReadOnlySqlTransaction < StandardError; end
end

module Redlock
  class LockAcquisitionError < StandardError
    attr_accessor :errors
  end
end

# Answers every SET with its reply, rejects the password "wrong", and answers anything else with OK. Without a reply, it hangs up.
class FakeRedis
  attr_accessor :reply
  attr_reader :writes

  def initialize
    @reply = "+OK"
    @writes = []
    @server = TCPServer.new("127.0.0.1", 0)
    Thread.new { loop { Thread.new(@server.accept) { |socket| serve(socket) } } }
  end

  def url = "redis://127.0.0.1:#{@server.addr[1]}"

  def serve(socket)
    while (header = socket.gets)
      command = Array.new(header[1..].to_i) { socket.gets && socket.gets.chomp }
      command[0] = command.first.upcase
      @writes << command if command.first == "SET"
      return socket.close unless @reply
      next socket.write("-WRONGPASS invalid username-password pair\r\n") if command.last == "wrong"

      socket.write("#{command.first == "SET" ? @reply : "+OK"}\r\n")
    end
  end
end

class OutageTest < Minitest::Test
  include Support
  CONFIG = Rails.application.config.qserver

  def setup
    ActiveJob::Base.logger = ActiveSupport::TaggedLogging.new(Logger.new(@log = StringIO.new))
    StoreJob.hooks = []
    FakeDatabase.read_only = FakeDatabase.on_connect = nil
    ShortDelays.delays = []
    ShortDelays.passes = []
    ShortDelays.scale = 0.002
    ShortDelays.refusal = nil
    @booted = ActiveRecord::Base.connection_db_config
    @runs = []
    @order = Order.create!
    configure(max_deliveries: 1)
  end

  def teardown
    @worker&.stop
    enqueue # ends the worker's wait for a job
    stop
    restore_database
    ActiveRecord::Base.establish_connection(@booted)
    CONFIG.wait_for_stores = true
    ENV.delete("REDIS_URL")
  end

  def start(queues = queue, **options)
    @worker = Qserver::ActiveJobWorker.new(queues, logger: ActiveJob::Base.logger, **options)
    @thread = Thread.new { @worker.run(signals: []) }
  end

  def stop
    @worker&.stop
    @thread&.join
  end

  # SQLite cannot open a directory.
  def break_database
    ActiveRecord::Base.connection_pool.disconnect!
    File.rename(DATABASE, "#{DATABASE}.away")
    File.symlink(SCRATCH, DATABASE)
  end

  def restore_database
    File.rename("#{DATABASE}.away", DATABASE) if File.symlink?(DATABASE)
  end

  def enqueue(*arguments) = StoreJob.set(queue: queue).perform_later(*arguments)
  def last_error = (messages("delayed") + messages("ready") + messages("dead")).dig(0, "error")

  # With the usual short delay, the job could change its state during every listing.
  def note_between_passes
    usual = ShortDelays.scale
    ShortDelays.scale = 0.2
    await("the note between passes") { last_error || @runs.first }
  ensure
    ShortDelays.scale = usual
  end

  # Stores a job as if another process had given it back, by default just now.
  def forge_note(number, *arguments, store: "database", summary: "refused", age: 0, earlier: nil, **options)
    client.enqueue(queue, JSON.generate(StoreJob.new(*arguments).serialize), **options)
    note = [*earlier, "waiting for #{store}: #{summary}", "give-back #{number} at #{Time.now.to_i - age}"].join("\n")
    client.send(:requeue_with_error, client.reserve(queue), note, 1)
    ShortDelays.delays.clear
  end

  def await_log(text) = await(text) { @log.string.include?(text) }
  def await_wait = await_log("does not accept writes") && await("the release") { !counts[:reserved] }

  def test_no_handler_sees_an_outage
    errors = [KeyError, RangeError, IOError]
    StoreJob.action = lambda do |job|
      @runs << job.executions if Order.first
    rescue ActiveRecord::ActiveRecordError, SQLite3::Exception
      raise errors[job.arguments.first]
    end
    [@order, 0, 1, 2].each { |argument| enqueue(argument) }
    break_database
    start(concurrency: 4)
    await_wait

    restore_database
    await("the jobs") { counts.empty? || counts[:dead] }
    assert_equal [1, 1, 1, 1], @runs
    assert_empty StoreJob.hooks
    assert_equal 0, failed_attempts
    assert_equal ["the database does not accept writes", "the database accepts writes again"],
                 @log.string.scan(/the database (?:does not accept writes|accepts writes again)/)
  end

  # Hangs in the database's client.
  def freeze_query = ActiveRecord::ConnectionAdapters::ConnectionPool::Queue.new.poll(600)

  def test_timeout_during_an_outage_and_stop_during_the_wait
    StoreJob.action = ->(_) { freeze_query }
    client.enqueue(queue, JSON.generate(StoreJob.new.serialize.merge("executions" => 1)))
    ShortDelays.scale = 100
    break_database
    start(timeout: 1)
    await_wait
    stop
    assert_equal [{ delayed: 1 }, [5]], [counts, ShortDelays.delays]
  end

  def test_job_that_fails_for_its_own_reason_during_an_outage
    StoreJob.action = ->(job) { raise (@runs << job.arguments.first).last.constantize }
    errors = %w[RangeError Errno::ECONNREFUSED Net::ReadTimeout ActiveRecord::RecordNotUnique].each { enqueue(_1) }
    checks = 0
    FakeDatabase.on_connect = proc { raise "refused #{checks += 1} times" }
    start
    assert_dead_without_a_wait(3)
    assert_equal [errors, 0], [@runs, checks]
  end

  def test_discarded_job_whose_handler_meets_an_outage_runs_once
    configure(max_deliveries: 5, backoff: "fixed:1ms")
    StoreJob.action = ->(_) { (@runs << :ran) && raise(RangeError) }
    StoreJob.hooks.define_singleton_method(:<<) { |_| Order.first }
    enqueue
    break_database
    start
    assert_dead_without_a_wait
    assert_equal [:ran], @runs
    assert_match(/failed.*RangeError/, @log.string)
  end

  def test_slow_check_does_not_count_toward_the_timeout_of_a_waiting_job
    StoreJob.action = ->(_) { @runs << :ran }
    forge_note(5)
    FakeDatabase.on_connect = proc { sleep(0.3) && raise("no answer") }
    start(timeout: 0.1)
    await("the job") { ShortDelays.passes.any? || counts[:dead] }
    assert_equal [25], ShortDelays.passes.uniq
    assert_empty @runs
  end

  def test_job_that_fails_after_the_outage_has_ended
    StoreJob.action = lambda do |job|
      next @runs << :short if job.arguments.any?
      next @runs << :long if @started

      @started = true
      enqueue(@order)
      await_log("accepts writes again")
      raise RangeError, cause: ActiveRecord::ConnectionFailed.new
    end
    enqueue
    break_database
    start(concurrency: 2)
    await_log("does not accept writes")
    restore_database
    await("the jobs") { counts.empty? }
    assert_equal %i[long short], @runs.sort
  end

  def test_outage_that_ends_before_the_check
    StoreJob.action = ->(_) { @runs << :ran }
    enqueue(@order)
    failures = [ActiveRecord::ConnectionNotEstablished]
    Order.define_singleton_method(:find) { |id| failures.any? ? raise(failures.pop) : super(id) }
    start
    await("the job") { counts.empty? }
    assert_equal [:ran], @runs
    assert_empty StoreJob.hooks
  ensure
    Order.singleton_class.remove_method(:find)
  end

  def test_arguments_from_another_database_are_discarded_only_if_it_is_dropped
    StoreJob.action = ->(_) {}
    errors = [ActiveRecord::ConnectionNotEstablished, ActiveRecord::NoDatabaseError]
    Order.define_singleton_method(:find) { |id| raise errors.fetch(id.to_i) }
    errors.each_index { |id| enqueue(Order.new(id: id)) }
    start
    await("the jobs") { counts.keys.all?(:dead) }
    assert_equal [{ dead: 1 }, [:discarded], [5, 10, 15, 20, 25]], [counts, StoreJob.hooks, ShortDelays.delays]
  ensure
    Order.singleton_class.remove_method(:find)
  end

  def test_failing_jobs_beside_a_healthy_database
    StoreJob.action = ->(job) { raise (@runs << job.arguments.first).last.constantize }
    enqueue(@order)
    @order.destroy!
    %w[KeyError RangeError IOError].each { |error| enqueue(error) }
    start
    await("the jobs") { counts == { dead: 2 } }
    assert_equal({ "KeyError" => 2, "RangeError" => 1, "IOError" => 1 }, @runs.tally)
    refute_includes @log.string, "during an outage"
  end

  def assert_dead_without_a_wait(count = 1)
    await("the jobs") { counts == { dead: count } || @log.string.match?(/during an outage|the worker stops/) }
    assert_equal({ dead: count }, counts)
    refute_includes @log.string, "does not accept writes"
  end

  def test_database_that_was_always_read_only
    FakeDatabase.read_only = true
    StoreJob.action = ->(_) { raise ActiveRecord::StatementTimeout }
    enqueue
    start
    assert_dead_without_a_wait

    StoreJob.action = ->(_) { raise PG::ReadOnlySqlTransaction }
    enqueue
    await_wait
  end

  def test_connection_that_a_failover_has_left_read_only
    FakeDatabase.read_only = false
    StoreJob.action = lambda do |_|
      @runs << Order.lease_connection
      raise PG::ReadOnlySqlTransaction if @runs.last.equal?(@runs.first)
    end
    2.times { enqueue }
    start
    await("the jobs") { counts.keys == [:dead] }
    assert_equal({ dead: 1 }, counts)
  end

  def test_read_only_connection_is_dropped_although_the_job_retries
    StoreJob.action = lambda do |_|
      @runs << Order.lease_connection
      raise KeyError, cause: PG::ReadOnlySqlTransaction.new if @runs.last.equal?(@runs.first)
    end
    enqueue
    start
    await("the job") { counts.keys.all?(:dead) }
    assert_empty counts
  end

  def test_lost_connection_that_leads_to_a_standby
    FakeDatabase.read_only = true
    with_watch do |watch, _|
      assert_equal "database", watch.outage(ActiveRecord::ConnectionFailed.new, Qserver::Backoff.now)&.word
      refute_predicate watch, :paused?
      assert_nil watch.outage(ActiveRecord::ConnectionTimeoutError.new, Qserver::Backoff.now)

      FakeDatabase.read_only = false
      assert_nil watch.outage(ActiveRecord::ConnectionFailed.new, Qserver::Backoff.now)
    end
  end

  def test_login_that_is_renewed_in_the_running_worker
    StoreJob.action = lambda do |_|
      ActiveRecord::Base.establish_connection(@booted.configuration_hash.merge(username: "renewed"))
      FakeDatabase.on_connect = ->(settings) { raise ActiveRecord::DatabaseConnectionError unless settings[:username] == "renewed" }
      raise ActiveRecord::ConnectionTimeoutError
    end
    enqueue
    start
    assert_dead_without_a_wait
  end

  def test_job_that_switches_to_a_disabled_login
    FakeDatabase.on_connect = ->(settings) { raise "not permitted to log in" if settings[:username] == "tenant" }
    StoreJob.action = lambda do |_|
      ActiveRecord::Base.establish_connection(@booted.configuration_hash.merge(username: "tenant"))
      raise ActiveRecord::ConnectionNotEstablished
    end
    enqueue
    start
    assert_dead_without_a_wait
  end

  # Yields a watch of its own, and a Proc that makes a fresh note.
  def with_watch
    watch = Qserver.const_get(:StoreWatch).new(Class.new { def announce(_) = nil; def withdraw = nil }.new) {}
    yield watch, ->(store, summary = "refused") do
      Qserver.const_get(:GiveBack).new("waiting for #{store}: #{summary}\ngive-back 5 at #{Time.now.to_i}")
    end
  ensure
    watch&.close
  end

  def test_read_only_database_holds_up_only_refused_writes
    FakeDatabase.read_only = true
    with_watch do |watch, note|
      assert watch.outage(PG::ReadOnlySqlTransaction.new, Qserver::Backoff.now)
      assert watch.pass_over?(note.call("database", "PG::ReadOnlySqlTransaction"))
      refute watch.pass_over?(note.call("database"))
      assert_nil watch.outage(ActiveRecord::StatementTimeout.new, Qserver::Backoff.now)
    end
  end

  def test_restart_of_a_database_that_was_always_read_only
    FakeDatabase.read_only = true
    StoreJob.action = ->(_) { @runs << Order.first }
    client.enqueue(queue, JSON.generate(StoreJob.new.serialize.merge("executions" => 1)))
    break_database
    start
    await("a pass") { ShortDelays.passes.any? }
    assert_match(/\ngive-back 1 at \d+\z/, note_between_passes)

    restore_database
    await("the job") { counts.empty? }
  end

  def test_driver_that_the_check_does_not_suit
    FakeDatabase.on_connect = proc { raise NoMethodError }
    StoreJob.action = ->(_) { raise ActiveRecord::ConnectionFailed }
    enqueue
    start
    assert_dead_without_a_wait
  end

  # The check fails from now on, although jobs can use the database. The worker pauses only while the block is true.
  def fool_the_check(queues = queue, &paused)
    FakeDatabase.on_connect = proc { raise "too many connections" }
    start(queues)
    await("the worker") { @worker.instance_variable_get(:@stores) }.define_singleton_method(:paused?) { paused&.call }
  end

  def test_job_that_crashes_the_database_runs_six_times_for_each_attempt_across_processes
    StoreJob.action = lambda do |_|
      @runs << :crashed
      @worker.stop
      FakeDatabase.on_connect = proc { raise "the database system is in recovery mode" }
      raise ActiveRecord::ConnectionNotEstablished
    end
    configure(max_deliveries: 2, backoff: "fixed:1ms")
    enqueue
    until counts[:dead] || @runs.size > 12
      FakeDatabase.on_connect = nil
      start.join
    end
    assert_equal 12, @runs.size
    assert_equal [5, 10, 15, 20, 25] * 2, ShortDelays.delays
  end

  def test_new_process_passes_a_job_over_until_the_database_accepts_writes
    ActiveRecord::Base.connection_pool.disconnect!
    FakeDatabase.read_only = true
    StoreJob.action = ->(job) { job.arguments.empty? ? @runs << :ran : raise(ActiveRecord::StatementTimeout) }
    forge_note(2, summary: "READ ONLY transaction")
    note = await("the note") { last_error }
    events = []
    ActiveSupport::Notifications.subscribed(->(name, *) { events << name }, /active_job/) do
      start
      await("the passes") { ShortDelays.passes.size >= 3 || @runs.any? }
    end
    assert_equal [[10], [], []], [ShortDelays.passes.uniq, @runs, events]
    assert_equal note, note_between_passes

    # Other jobs do not need the database to accept writes.
    Order.first
    enqueue("bad")
    await("the bad job") { counts[:dead] || ShortDelays.delays.any? }
    assert_empty ShortDelays.delays

    FakeDatabase.read_only = false
    await("the job") { counts == { dead: 1 } }
    assert_equal [:ran], @runs
  end

  def test_job_that_runs_in_spite_of_the_check_keeps_its_earlier_error
    ActiveRecord::Base.connection_pool.disconnect!
    FakeDatabase.read_only = true
    StoreJob.action = ->(_) { raise IOError, cause: PG::ReadOnlySqlTransaction.new("no INSERT\nhere") }
    forge_note(1, summary: "read-only", age: 60, earlier: "KeyError: id\njob.rb:3")
    start
    assert_given_back
    stop
    assert_match(/\AKeyError: id\njob.rb:3\nwaiting for database: PG::ReadOnlySqlTransaction: no INSERT\ngive-back 2 at \d+\z/, last_error)
  end

  def test_last_run_needs_a_success_and_reaches_the_handlers
    StoreJob.action = ->(job) { raise RangeError, cause: ActiveRecord::ConnectionNotEstablished.new if job.arguments.any? }
    forge_note(5, "bad", age: 18_000)
    fool_the_check
    await("the passes") { ShortDelays.passes.size >= 2 }
    assert_empty StoreJob.hooks

    enqueue
    await("the jobs") { counts.empty? }
    assert_equal [:discarded], StoreJob.hooks
  end

  def test_retry_waits_only_a_minute_for_a_wrong_check
    StoreJob.action = lambda do |job|
      @runs << job.arguments.first
      raise ActiveRecord::ConnectionNotEstablished if @runs == [:retry]
    end
    [StoreJob.new(:retry).serialize.merge("executions" => 1), StoreJob.new(:next).serialize].each do |job|
      client.enqueue(queue, JSON.generate(job), group: "shop", group_limit: :ordered)
    end
    fool_the_check
    await("a pass") { ShortDelays.passes.any? }
    assert_equal [[5], [:retry]], [ShortDelays.delays, @runs]

    Time.stub(:now, Time.now + 60) { await("the group") { counts.empty? } }
    assert_equal %i[retry retry next], @runs
  end

  def test_job_that_has_enqueued_its_continuation_is_not_given_back
    StoreJob.action = lambda do |job|
      job.retry_job(wait: 600)
      raise ActiveRecord::ConnectionNotEstablished
    end
    enqueue
    fool_the_check
    await("the job") { counts[:delayed] || counts[:dead] }
    assert_equal [{ delayed: 1 }, []], [counts, ShortDelays.delays]
  end

  def test_job_whose_retry_was_in_the_failed_transaction_is_given_back
    StoreJob.action = ->(job) { Order.transaction { job.retry_job(wait: 600) && raise(ActiveRecord::ConnectionFailed) } }
    enqueue
    fool_the_check
    await("the job") { ShortDelays.delays.any? || failed_attempts.positive? }
    assert_equal [[5], 0], [ShortDelays.delays, failed_attempts]
  end

  def test_bad_jobs_in_an_earlier_queue_are_passed_over
    urgent = "#{queue}_urgent"
    StoreJob.action = lambda do |job|
      @runs << job.arguments.first
      raise ActiveRecord::ConnectionNotEstablished if job.arguments.first == "bad"
    end
    3.times { StoreJob.set(queue: urgent).perform_later("bad") }
    fool_the_check([urgent, queue]) { @runs.size == 3 && !@resumed }
    await("the return of the bad jobs") { ShortDelays.delays.size >= 3 && client.counts(urgent)[:ready] == 3 }

    enqueue("healthy")
    ShortDelays.scale = 100
    @resumed = true
    await("the healthy job") { counts.empty? }
    assert_equal %w[bad bad bad healthy], @runs
  end

  def test_job_whose_arguments_never_load_is_not_discarded
    StoreJob.action = ->(_) {}
    Order.define_singleton_method(:find) { |_| raise ActiveRecord::ConnectionNotEstablished }
    forge_note(5, @order, age: 18_000)
    enqueue
    fool_the_check
    await("the job") { counts.keys.all?(:dead) }
    assert_equal({ dead: 1 }, counts)
    assert_empty StoreJob.hooks
  ensure
    Order.singleton_class.remove_method(:find)
  end

  def test_ordered_group_resumes_with_the_recovery_although_other_jobs_have_succeeded
    StoreJob.action = ->(job) { @runs << job.arguments.first }
    forge_note(4, 1, group: "shop", group_limit: :ordered)
    [2, 3].each do |number|
      client.enqueue(queue, JSON.generate(StoreJob.new(number).serialize), group: "shop", group_limit: :ordered)
    end
    fool_the_check
    await("the first pass") { ShortDelays.passes.any? }
    enqueue("trickle")
    passes = await("the trickle") { ShortDelays.passes.size if @runs.any? }
    await("another pass") { ShortDelays.passes.size > passes }

    FakeDatabase.on_connect = nil
    await("the jobs") { counts.empty? }
    assert_equal ["trickle", 1, 2, 3], @runs
    assert_equal [20], ShortDelays.passes.uniq
  end

  def test_job_that_is_given_back_keeps_its_place_in_an_ordered_group
    StoreJob.action = lambda do |job|
      @runs << job.arguments.first
      raise ActiveRecord::ConnectionNotEstablished if @runs.one?
    end
    [1, 2, 3].each do |number|
      client.enqueue(queue, JSON.generate(StoreJob.new(number).serialize), group: "shop", group_limit: :ordered)
    end
    fool_the_check
    await("a pass") { ShortDelays.passes.any? }
    FakeDatabase.on_connect = nil
    await("the jobs") { counts.empty? }
    assert_equal [1, 1, 2, 3], @runs
  end

  def test_batch_waits_for_a_member_that_is_given_back
    StoreJob.action = ->(_) { raise ActiveRecord::ConnectionNotEstablished if (@runs << :ran).one? }
    Qserver::Batch.enqueue(on_finish: StoreJob.new.set(queue: "#{queue}_done")) { enqueue }
    fool_the_check
    await("a pass") { ShortDelays.passes.any? }
    FakeDatabase.on_connect = nil
    callback = await("the callback") { client.reserve("#{queue}_done") }
    assert_predicate callback.batch_result, :succeeded?
    assert_equal %i[ran ran], @runs
  end

  def test_server_that_refuses_the_note
    ShortDelays.refusal = "SERVER_ERROR out of memory storing object (disk full)"
    StoreJob.action = lambda do |_|
      @runs << :ran
      ShortDelays.refusal = "SERVER_ERROR object too large for cache" if @runs.size == 3
      ShortDelays.refusal = nil if @runs.size == 5
      raise ActiveRecord::ConnectionNotEstablished
    end
    enqueue
    fool_the_check
    await("the note") { ShortDelays.delays.any? || counts[:dead] }

    assert_equal [[60, 60, 60, 60], [5]], [ShortDelays.passes.first(4), ShortDelays.delays]
    assert_equal 1, @log.string.scan(/disk full.* may repeat a job every minute/).size
    assert_equal 1, @log.string.scan(/refused a job's note .*too large/).size
    assert_equal 0, failed_attempts
  end

  def test_job_that_is_canceled_while_it_runs_is_not_brought_back
    StoreJob.action = lambda do |_|
      client.cancel(queue, "report", running: true)
      raise ActiveRecord::ConnectionNotEstablished
    end
    client.enqueue(queue, JSON.generate(StoreJob.new.serialize), key: "report")
    fool_the_check
    await_log(": canceled")
    assert_empty counts
    refute_includes @log.string, "cannot count give-backs"
  end

  def test_dropped_database_of_a_tenant
    StoreJob.action = lambda do |_|
      ActiveRecord::Base.establish_connection(adapter: "sqlite3", database: SCRATCH)
      Order.first
    end
    enqueue
    start
    assert_dead_without_a_wait
  end

  def test_hint_names_each_queue_of_a_wildcard
    selection = Qserver::QueueSelection.new(["#{queue}*", "other"])
    client.enqueue("#{queue}2", "", delay: 600)
    hints = []
    command = Qserver::Protocol.method(:command)
    spy = ->(*arguments, **options) { command.call(*arguments, **options).tap { hints << _1 if _1.include?("Pwaiting") } }
    Qserver::Protocol.stub(:command, spy) do
      enqueue(@order)
      break_database
      start(selection, name: "web-1:42")
      await("the hints") { hints.size >= 3 }
    end
    wanted = [queue, "#{queue}2", "other"].map { |name| "ms #{name}/setname 8 Pwaiting=database\r\nweb-1:42\r\n" }
    assert_equal wanted, hints.first(3)
  end

  def test_read_only_variables_of_mysql_and_tidb
    check = Qserver.const_get(:DatabaseStore).instance_method(:read_only?).super_method
    store = Qserver.const_get(:DatabaseStore).configured
    { %w[OFF OFF] => false, %w[0 OFF] => false, %w[OFF ON] => true, %w[1 OFF] => true }.each do |values, read_only|
      connection = Struct.new(:adapter_name).new("Mysql2")
      connection.define_singleton_method(:select_rows) { |*| %w[innodb_read_only read_only].zip(values) }
      assert_equal read_only, check.bind_call(store, connection), values.inspect
    end
  end

  # Before Rails 7.1, the pool stays empty, and the error has this class if PostgreSQL's message has the database's name.
  def test_outage_that_begins_before_the_first_connection
    StoreJob.action = ->(_) { raise ActiveRecord::NoDatabaseError }
    enqueue
    break_database
    start
    assert_given_back
  end

  def assert_given_back
    await("the job") { counts[:dead] || @log.string.include?("during an outage") }
    assert_nil counts[:dead]
  end

  def test_off_switch
    CONFIG.wait_for_stores = false
    enqueue(@order)
    break_database
    start
    await("the job") { counts.empty? || @log.string.include?("during an outage") }
    assert_equal [:discarded], StoreJob.hooks
  end

  def fake_redis
    require "redis-client"
    FakeRedis.new.tap { |redis| ENV["REDIS_URL"] = redis.url }
  rescue LoadError
    skip "redis-client is not installed"
  end

  def test_redis_that_was_connected_during_the_boot
    redis = fake_redis
    connection = RedisClient.new(url: redis.url, protocol: 2, timeout: 50).tap { |client| client.call("PING") }
    StoreJob.action = ->(_) { @runs << connection.call("SET", "lock", "1") }
    redis.reply = "-OOM command not allowed"
    enqueue
    start
    await_wait
    assert_includes @log.string, "Redis does not accept writes (RedisClient::OutOfMemoryError: OOM"

    redis.reply = "+OK"
    await("the job") { counts.empty? }
    assert_equal ["OK"], @runs
    assert_equal [%w[SET lock 1], %w[SET qserver-probe 1 XX]], redis.writes.uniq
  end

  def test_new_process_passes_a_job_over_until_redis_accepts_writes
    redis = fake_redis
    redis.reply = "-OOM command not allowed"
    StoreJob.action = ->(_) { @runs << :ran }
    forge_note(1, store: "redis")
    start
    await("a pass") { ShortDelays.passes.any? || @runs.any? }
    assert_empty @runs

    redis.reply = "+OK"
    await("the job") { counts.empty? }
  end

  def test_job_that_waits_for_the_database_runs_while_redis_is_down
    fake_redis.reply = "-READONLY You can't write against a read only replica."
    StoreJob.action = ->(job) { @runs << job.arguments.first }
    forge_note(1, "database")
    await("the first job") { counts[:ready] }
    held = client.reserve(queue)
    forge_note(1, "redis", store: "redis", summary: "READONLY")
    start
    await("a pass") { ShortDelays.passes.any? }
    client.requeue(held)
    await("the job") { @runs.any? }
    assert_equal ["database"], @runs
  end

  def redis_error(url) = assert_raises(RedisClient::Error) { RedisClient.new(url: url, protocol: 2, timeout: 50).call("SET", "a", "1") }

  def test_only_the_blamed_store_is_checked
    redis = fake_redis
    redis.reply = "-READONLY You can't write against a read only replica."
    lock_error = Redlock::LockAcquisitionError.new.tap { _1.errors = [redis_error(redis.url)] }
    with_watch do |watch, note|
      assert_nil watch.outage(ActiveRecord::ConnectionFailed.new, Qserver::Backoff.now)
      assert_equal 1, redis.writes.size
      assert_equal "redis", watch.outage(lock_error, Qserver::Backoff.now).word
      refute watch.pass_over?(note.call("redis")), "a job that has lost its connection"
    end
  end

  def test_replies_of_redis
    redis = fake_redis
    refusals = %w[READONLY OOM MISCONF NOREPLICAS] << "ERR Error running script: @user_script:1: -OOM"
    unavailable = %w[BUSY LOADING MASTERDOWN CLUSTERDOWN NOAUTH] << "ERR max number of clients" << "ERR AUTH"
    wanted = { true => refusals, false => unavailable, nil => %w[WRONGTYPE BUSYGROUP NOPERM ERR] }
    found = wanted.values.flatten.group_by do |code|
      redis.reply = "-#{code} and more"
      Qserver.const_get(:Blame).of(redis_error(redis.url))&.writes?
    end
    assert_equal wanted, found
  end

  def test_time_limit_blames_only_the_client_that_it_interrupts
    fake_redis
    frozen = TCPServer.new("127.0.0.1", 0)
    ping = -> { RedisClient.new(host: "127.0.0.1", port: frozen.addr[1], timeout: 600).call("PING") }
    { "redis" => ping, "database" => -> { freeze_query }, nil => -> { Order.transaction { sleep } } }.each do |word, call|
      job = Thread.new { Order.with_connection { assert_raises(Timeout::Error, &call) } }
      await("the wait") { job.backtrace&.first&.match?(/sleep|wait/) }
      job.raise(Timeout::Error)
      assert_equal [*word], Qserver.const_get(:Blame).all(job.value).map(&:word)
    end
  ensure
    frozen&.close
  end

  def test_redis_that_is_down_when_the_worker_starts
    fake_redis
    url = ENV["REDIS_URL"] = "unix://#{SCRATCH}/stopped-redis"
    StoreJob.action = ->(_) { raise IOError, cause: redis_error(url) }
    enqueue
    start
    assert_given_back
  end

  def test_url_that_lacks_the_settings_of_the_application
    redis = fake_redis
    refusal = -> { Thread.new { Qserver.const_get(:RedisStore).for(nil).refusal(true) rescue $! }.value }
    redis.reply = "-NOAUTH Authentication required."
    assert_nil refusal.call

    failing = lambda do |url, cause|
      ENV["REDIS_URL"] = url
      RedisClient.stub(:new, proc { raise RedisClient::CannotConnectError, "failed", cause: cause }) { refusal.call }
    end
    assert_nil failing.call(redis.url, OpenSSL::SSL::SSLError.new)
    assert_nil failing.call("redis://mymaster/0", SocketError.new)
    refute_nil failing.call("redis://stopped:6379/0", SocketError.new)
    refute_nil failing.call("redis://stopped/0", Errno::ECONNREFUSED.new)
  end

  # The settings of the gem redis-cluster-client have no address.
  def test_error_of_a_redis_cluster
    fake_redis
    config = Struct.new(:sentinel?, :resolved?).new(false, false)
    StoreJob.action = ->(_) { raise RedisClient::ConnectionError.with_config("the node might be down", config) }
    enqueue
    start
    assert_dead_without_a_wait
  end

  def test_wrong_password_of_one_job
    url = fake_redis.url
    StoreJob.action = ->(job) { RedisClient.new(url: url, password: job.arguments.first, protocol: 2, timeout: 50).call("PING") }
    %w[right wrong].each { |password| enqueue(password) }
    start
    assert_dead_without_a_wait
  end

  # Nothing connects here.
  def test_redis_that_is_only_a_default
    fake_redis
    ENV.delete("REDIS_URL")
    checked = ->(error) { Qserver.const_get(:RedisStore).for(error).instance_variable_get(:@configs).size }
    errors = [Timeout::Error.new, RedisClient::CannotConnectError.with_config("refused", RedisClient.config), nil]
    assert_equal [0, 1, 1], errors.map(&checked)
  end

  def test_full_redis_whose_errors_the_job_tolerates
    redis = fake_redis
    redis.reply = "-OOM command not allowed"
    StoreJob.action = lambda do |_|
      ActiveSupport::Cache::RedisCacheStore.new(url: redis.url, read_timeout: 50).write("page", "1")
      raise IOError
    end
    enqueue
    start
    assert_dead_without_a_wait
    assert_includes redis.writes.map(&:second), "page"
  end

  def test_redis_that_does_not_count
    ours = fake_redis
    other = FakeRedis.new
    ours.reply = "-NOPERM no permissions to access a key"
    other.reply = "-READONLY You can't write against a read only replica."
    StoreJob.action = ->(job) { RedisClient.new(url: job.arguments.first, protocol: 2, timeout: 50).call("SET", "lock", "1") }
    enqueue(other.url)
    start
    await("the first job") { counts == { dead: 1 } || @log.string.include?("during an outage") }
    assert_empty ours.writes

    enqueue(ours.url)
    await("the second job") { counts == { dead: 2 } || @log.string.include?("during an outage") }
    assert_equal({ dead: 2 }, counts)
  end
end
