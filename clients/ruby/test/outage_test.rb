# The worker's wait for the application's stores. e2e/differential plays real outages of PostgreSQL and Redis.
require_relative "test_helper"
TestServer.start
ENV["TEST_DATABASE"] = DATABASE = "#{SCRATCH}/shop.db"
require_relative "small_application"
require_relative "support"
require "active_support/testing/constant_stubbing"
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
  mattr_accessor :read_only, :on_connect, :answers

  def connect = super.tap { FakeDatabase.on_connect&.call }
  def read_only?(_) = FakeDatabase.read_only.tap { |answer| FakeDatabase.answers << answer }

  Qserver.const_get(:DatabaseStore).prepend(self)
end

# Notes the delays of the jobs that are given back, and skips them.
module ShortDelays
  mattr_accessor :delays

  def requeue(job, delay: 0)
    ShortDelays.delays << delay if delay.positive?
    super(job, delay: delay / 100.0)
  end

  Qserver::Client.prepend(self)
end

module PG
  class ReadOnlySqlTransaction < StandardError; end
end

module Redlock
  class LockAcquisitionError < StandardError; end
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
    FakeDatabase.answers = []
    ShortDelays.delays = []
    @runs = []
    @order = Order.create!
    configure(max_deliveries: 1)
  end

  def teardown
    @worker&.stop
    enqueue # ends the worker's wait for a job
    stop
    restore_database
    CONFIG.wait_for_stores = true
    ENV.delete("REDIS_URL")
    Qserver.const_get(:RedisStore)::USED.clear # a later test's worker must not check the default address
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

  def test_timeout_during_an_outage_and_stop_during_the_wait
    StoreJob.action = lambda do |_|
      Order.first
    rescue ActiveRecord::ActiveRecordError, SQLite3::Exception
      sleep
    end
    enqueue
    break_database
    start(timeout: 0.5)
    await_wait
    stop
    assert_includes [{ ready: 1 }, { delayed: 1 }], counts
  end

  def test_job_that_fails_after_the_outage_has_ended
    StoreJob.action = lambda do |job|
      next @runs << :short if job.arguments.any?
      next @runs << :long if @started

      @started = true
      enqueue(@order)
      await_log("accepts writes again")
      raise RangeError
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
    StoreJob.action = ->(_) { raise IOError }
    enqueue
    start
    assert_dead_without_a_wait

    StoreJob.action = ->(_) { raise PG::ReadOnlySqlTransaction }
    enqueue
    await_wait
  end

  def test_database_that_becomes_read_only_before_the_first_failure
    FakeDatabase.read_only = false
    StoreJob.action = ->(_) { raise IOError }
    start
    await("the first check") { !FakeDatabase.answers.empty? }

    FakeDatabase.read_only = true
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

  def test_worker_that_holds_the_last_connection
    ActiveRecord::Base.connection_pool.disconnect!
    FakeDatabase.on_connect = -> { raise "too many connections" if Order.connection_pool.connections.any? }
    StoreJob.action = ->(_) { raise IOError if Order.first }
    enqueue
    start
    assert_dead_without_a_wait
  end

  def test_new_password_leaves_the_open_connections_alone
    FakeDatabase.on_connect = -> { raise "password authentication failed" }
    connections = Order.connection_pool.tap(&:release_connection).connections
    StoreJob.action = ->(_) { raise IOError if Order.first }
    enqueue
    start
    assert_dead_without_a_wait
    assert_empty connections - Order.connection_pool.connections
  end

  def test_error_of_the_application_whose_code_raises
    error = Class.new(StandardError) { def error_code = raise("there was no response") }
    StoreJob.action = ->(_) { raise error }
    enqueue
    start
    assert_dead_without_a_wait
  end

  def test_driver_that_the_check_does_not_suit
    FakeDatabase.on_connect = -> { raise NoMethodError }
    StoreJob.action = ->(_) { raise IOError }
    enqueue
    start
    assert_dead_without_a_wait
  end

  # The check fails from now on, although jobs can use the database. The worker pauses only while the block is true.
  def fool_the_check(queues = queue, &paused)
    FakeDatabase.on_connect = -> { raise "too many connections" }
    start(queues)
    await("the worker") { @worker.instance_variable_get(:@stores) }.define_singleton_method(:paused?) { paused&.call }
  end

  def test_job_that_keeps_failing_among_healthy_ones
    StoreJob.action = lambda do |job|
      next if job.arguments.empty?

      enqueue
      raise ActiveRecord::ConnectionNotEstablished
    end
    stub_const(:DELAYS, [1, 2, 3, 4, 5]) do
      enqueue(1)
      fool_the_check
      await("the dead letter") { counts == { dead: 1 } }
    end
    assert_equal [1, 2, 3, 4, 5], ShortDelays.delays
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
    stub_const(:DELAYS, [60_000]) do
      @resumed = true
      await("the healthy job") { counts.empty? }
    end
    assert_equal %w[bad bad bad healthy], @runs
  end

  def test_job_whose_arguments_never_load_is_not_discarded
    StoreJob.action = ->(_) {}
    test = self
    Order.define_singleton_method(:find) { |_| test.enqueue && raise(ActiveRecord::ConnectionNotEstablished) }
    stub_const(:DELAYS, [1]) do
      enqueue(@order)
      fool_the_check
      await("the job") { counts.keys.all?(:dead) }
    end
    assert_equal({ dead: 1 }, counts)
    assert_empty StoreJob.hooks
  ensure
    Order.singleton_class.remove_method(:find)
  end

  def stub_const(name, value, &block)
    Object.new.extend(ActiveSupport::Testing::ConstantStubbing).stub_const(Qserver.const_get(:StoreWatch), name, value, &block)
  end

  def test_job_that_is_given_back_keeps_its_place_in_an_ordered_group
    StoreJob.action = lambda do |job|
      @runs << job.arguments.first
      raise ActiveRecord::ConnectionNotEstablished if @runs.one?
    end
    [1, 2, 3].each do |number|
      client.enqueue(queue, JSON.generate(StoreJob.new(number).serialize), group: "shop", group_limit: :ordered)
    end
    stub_const(:DELAYS, [50]) do
      fool_the_check
      await("the jobs") { counts.empty? }
    end
    assert_equal [1, 1, 2, 3], @runs
  end

  def test_dropped_database_of_a_tenant
    booted = ActiveRecord::Base.connection_db_config
    StoreJob.action = lambda do |_|
      ActiveRecord::Base.establish_connection(adapter: "sqlite3", database: SCRATCH)
      Order.first
    end
    enqueue
    start
    assert_dead_without_a_wait
  ensure
    ActiveRecord::Base.establish_connection(booted)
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

  def test_unused_database
    StoreJob.action = ->(_) { raise IOError }
    enqueue
    break_database
    start
    await("the job") { counts == { dead: 1 } || @log.string.include?("during an outage") }
    assert_equal({ dead: 1 }, counts)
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

  # Runs a job whose error has no error of Redis as its cause.
  def fail_with_hidden_cause(url, error)
    StoreJob.action = lambda do |_|
      RedisClient.new(url: url, protocol: 2, timeout: 50).call("SET", "lock", "1")
    rescue RedisClient::Error
      raise error, cause: nil
    end
    enqueue
    start
  end

  def test_redlock_with_a_full_redis
    redis = fake_redis
    redis.reply = "-OOM command not allowed"
    fail_with_hidden_cause(redis.url, Redlock::LockAcquisitionError)
    assert_given_back
  end

  def test_timeout_of_a_pool_whose_redis_hangs_up
    redis = fake_redis
    redis.reply = nil
    fail_with_hidden_cause(redis.url, Timeout::Error)
    assert_given_back
  end

  def test_redis_that_is_down_when_the_worker_starts
    fake_redis
    ENV["REDIS_URL"] = "unix://#{SCRATCH}/stopped-redis"
    fail_with_hidden_cause(ENV.fetch("REDIS_URL"), IOError)
    assert_given_back
  end

  # The settings of the gem redis-cluster-client have no address.
  def test_error_of_a_redis_cluster
    fake_redis
    config = Struct.new(:sentinel?, :resolved?).new(false, false)
    StoreJob.action = ->(_) { raise RedisClient::Error.with_config("the node might be down", config) }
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
    store = Qserver.const_get(:RedisStore)
    causes = [RedisClient::CannotConnectError.with_config("refused", RedisClient.config)]
    assert_empty store.in_use(causes, store.configured_addresses)

    ENV["REDIS_URL"] = RedisClient.config.server_url
    assert_equal 1, store.in_use(causes, store.configured_addresses).size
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
