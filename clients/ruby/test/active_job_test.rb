# The adapter and an embedded worker.
require_relative "test_helper"
TestServer.start("-max-item-size", "100000")
ENV["TEST_DATABASE"] = "#{SCRATCH}/shop.db"
require_relative "small_application"
require_relative "support"
require "qserver/active_job_worker"

ActiveRecord::Base.with_connection { |connection| connection.create_table(:orders) }
class Order < ActiveRecord::Base; end

class ProbeJob < ActiveJob::Base
  class Transient < StandardError; end
  class Handled < StandardError; end
  class Obsolete < StandardError; end

  retry_on Transient, wait: 0, attempts: 3
  retry_on(Handled, attempts: 1) { nil }
  discard_on Obsolete
  cattr_accessor :action

  def perform(*) = action.call(self)
end

class LimitedJob < ProbeJob
  limits_concurrency key: ->(order) { order }, to: 2, duration: 1.minute
end

class UniqueJob < ProbeJob
  limits_concurrency key: :sync, group: "Shop", on_conflict: :discard
end

class AppendingJob < ProbeJob
  limits_concurrency key: ->(_order, tenant) { tenant }

  def serialize
    arguments[1] ||= "acme"
    super
  end
end

class SecretJob < ProbeJob
  self.log_arguments = false
end

class TenantJob < ProbeJob
  private

  def qserver_group = Basket.owner
  def qserver_group_limit = arguments.first
end

class OrderedJob < ProbeJob
  def qserver_group = arguments.first
  def qserver_group_limit = :ordered
end

class PostponedJob < ProbeJob
  self.enqueue_after_transaction_commit = ActiveJob::VERSION::MAJOR < 8 ? :always : true
end

class Basket < ActiveSupport::CurrentAttributes
  attribute :owner
end

class ActiveJobTest < Minitest::Test
  include Support
  CONFIG = Rails.application.config.qserver

  def setup
    @config = CONFIG.to_h
    ActiveJob::Base.logger = ActiveSupport::TaggedLogging.new(Logger.new(@log = StringIO.new))
  end

  def teardown = @config.each { |setting, value| CONFIG[setting] = value }
  def job(argument = nil, type: ProbeJob, **options) = type.new(argument).set(queue: queue, **options)

  def test_adapters_for_the_same_hosts_share_the_search_for_the_leader
    first, second, other = %w[a.test,b.test a.test,b.test?retry=1 c.test,d.test].map do |url|
      client = ActiveJob::QueueAdapters::QserverAdapter.new(url).client
      client.instance_variable_get(:@pool).instance_variable_get(:@leader_finder)
    end
    assert_same first, second
    refute_same first, other
  end

  def test_arguments_that_rails_does_not_log_are_private
    [SecretJob, ProbeJob].each { |type| job("token", type: type).enqueue }
    assert_equal %w[qserver_private provider_job_id], Array.new(2) { JSON.parse(client.reserve(queue, lease: 600).body).keys[2] }
  end

  # Oj replaces JSON.generate, and its options can omit null values and add whitespace.
  def test_masking_fields_with_another_json_generator
    original = JSON.method(:generate)
    arguments = [{ "id" => 1, "provider_job_id" => 2 }]

    [->(data) { original.call(data.compact) }, ->(data) { "#{original.call(data)}\n" }].each do |generator|
      JSON.define_singleton_method(:generate) { |data, *| generator.call(data) }
      data = SecretJob.new.serialize.merge("arguments" => arguments)
      body = Qserver::ArgumentMasking.new.generate(data, SecretJob)
      assert_equal [true, arguments], JSON.parse(body).values_at("qserver_private", "arguments")
    end
  ensure
    JSON.define_singleton_method(:generate, original)
  end

  # Runs a worker until no job is ready or reserved, or until all are in one state. The block is the body of ProbeJob.
  def work(queues = queue, until_only: %i[delayed dead], **options, &action)
    ProbeJob.action = action
    @worker = Qserver::ActiveJobWorker.new(queues, logger: ActiveJob::Base.logger, backoff: 3600, **options)
    thread = Thread.new { @worker.run(signals: []) }
    await("the jobs") { !thread.alive? || counts.except(*until_only).empty? }
  ensure
    @worker&.stop
    thread&.join
  end

  def test_stray_messages_do_not_block_a_wildcard
    2.times { client.enqueue(queue, "stray") }
    %w[first second].each { |argument| job(argument).enqueue }
    runs = []
    work(Qserver::QueueSelection.new("#{queue}*")) { |running| runs << running.arguments.first }
    assert_equal [%w[first second], { dead: 2 }, %w[stray stray]], [runs, counts, messages("dead").map { |message| message["body"] }]
  end

  def test_bulk_enqueue
    jobs = [job("second"), job("later", wait: 1.hour), job("first", priority: 1)]
    ActiveJob.perform_all_later(jobs)
    assert jobs.all?(&:successfully_enqueued?)
    assert_equal([jobs[1].provider_job_id], messages("delayed").map { |message| message.fetch("id").to_s })
    assert_equal %w[first second], take_arguments
  end

  def test_bulk_enqueue_that_is_partly_refused
    configure(max_items: 1)
    jobs = [job, job]
    assert_raises(Qserver::BulkError) { ActiveJob.perform_all_later(jobs) }
    assert_equal [true, false], jobs.map(&:successfully_enqueued?)
    assert_kind_of Qserver::QueueFullError, jobs.last.enqueue_error
  end

  def test_negative_priorities
    enqueue = -> { [nil, 2**40, 0, -1, -100].each { |priority| job(priority, priority: priority).enqueue } }
    enqueue.call
    assert_equal [0, -1, -100, nil, 2**40], take_arguments
    assert_equal 1, @log.string.scan("priorities below 0 are equal").size

    CONFIG.priority_offset = "100" # as from ENV
    enqueue.call
    assert_equal [-100, -1, 0, nil, 2**40], take_arguments
  end

  def test_retry_on_ends_in_a_dead_letter
    first = job.enqueue
    ids = []
    work { |running| (ids << running.provider_job_id) && raise(ProbeJob::Transient, "try #{running.executions}") }
    assert_equal({ dead: 1 }, counts)
    dead = messages("dead").first
    assert_match(/\AProbeJob::Transient: try 3\n.*active_job_test.rb/, dead.fetch("error"))
    assert_equal [first.provider_job_id] * 4, [*ids, dead.fetch("id").to_s]
  end

  def test_find_and_cancel_by_provider_job_id
    CONFIG.admin = ENV.delete("QSERVER_ADMIN")
    finder = ActiveJob::QueueAdapters::QserverAdapter.new.client
    id = Order.transaction { job(wait: 1.hour).enqueue }.provider_job_id
    assert_equal [:delayed, true, nil], [finder.find_job(id).state, finder.cancel_job(id), finder.find_job(id)]

    id = job.enqueue.provider_job_id
    work { @worker.stop && raise(ProbeJob::Transient) }
    assert_equal [true, {}], [finder.cancel_job(id, queue: queue), counts]
  ensure
    ENV["QSERVER_ADMIN"] = CONFIG.admin
  end

  def test_redrive_restores_the_attempts_of_retry_on
    job.enqueue
    work { raise ProbeJob::Transient }
    api("POST", "queues/#{queue}/actions", { do: "redrive", state: "dead" })
    await("the redrive") { counts == { ready: 1 } }
    seen = []
    work { |running| (seen << running.executions) && raise(ProbeJob::Transient) }
    assert_equal [[1, 2, 3], { dead: 1 }], [seen, counts]
  end

  def test_other_redeliveries_restore_no_attempts
    3.times { job.tap { _1.executions = 2 }.enqueue }
    client.fail(client.reserve(queue, lease: 600), "KeyError: unhandled", backoff: 0.001)
    Socket.tcp(*client.url.hosts.first) { |crashing| crashing.write("get #{queue}/batch=2\r\n") && crashing.gets }
    await("the releases") { counts == { ready: 3 } }
    seen = []
    work { |running| seen << running.executions }
    assert_equal [3, 3, 3], seen
  end

  def test_handled_errors_are_acked_and_others_retried
    %w[ProbeJob::Obsolete ProbeJob::Handled KeyError].each { |error| job(error).enqueue }
    work { |running| raise running.arguments.first.constantize }
    assert_equal({ delayed: 1 }, counts)
    assert_match(/\AKeyError/, messages("delayed").first.fetch("error"))
    assert_equal 3, failed_attempts
  end

  def test_each_retry_counts_as_a_failure
    job.enqueue
    work { |running| raise ProbeJob::Transient if running.executions < 3 }
    assert_equal [{}, 2], [counts, failed_attempts]
  end

  def test_refused_retry_keeps_the_job
    CONFIG.raise_on_refusal = false
    id = job.enqueue.provider_job_id
    work { |running| (running.arguments = ["x" * 100_000]) && raise(ProbeJob::Transient) }
    assert_equal([id], messages("delayed").map { |message| message.fetch("id").to_s })
  end

  def test_refused_retry_ends_with_its_attempts
    job.enqueue
    seen = []
    work(backoff: 0.001, until_only: :dead) do |running|
      seen << running.executions
      running.arguments = ["x" * 100_000]
      raise ProbeJob::Transient
    end
    assert_equal [[1, 2, 3], { dead: 1 }], [seen, counts]
    assert_match(/RetryRefused: .*too large.*\n.*\nProbeJob::Transient/, @log.string)
  end

  RETRIES = {
    retry_on: ->(_) { raise ProbeJob::Transient },
    retry_job: ->(job) { job.retry_job(wait: 0.01) },
    bulk: ->(job) { ActiveJob.perform_all_later(ProbeJob.new.set(queue: "elsewhere"), job) },
    transaction: ->(job) { Order.transaction { Order.create! && job.retry_job } },
    rollback: ->(job) { Order.transaction { job.retry_job && raise(ActiveRecord::Rollback) } },
    twice: ->(job) { Order.transaction { job.retry_job && raise(ProbeJob::Transient) } },
    thread: ->(job) { Thread.new { job.retry_job }.join && nil },
    unhandled: ->(job) { job.retry_job && raise(KeyError) }
  }.freeze

  def test_retry_keeps_its_id_and_its_place_in_an_ordered_group
    configure(max_deliveries: 1) # a retry uses none of them
    ids = RETRIES.keys.to_h { |how| [how, OrderedJob.new(how, "paid").set(queue: queue).enqueue.provider_job_id] }
    RETRIES.each_key { |how| OrderedJob.new(how, "shipped").set(queue: queue).enqueue }
    seen = Hash.new { |all, how| all[how] = [] }
    work(backoff: 0.001, until_only: :dead) do |running|
      how, step = running.arguments
      seen[how] << (step == "paid" ? running.provider_job_id : step)
      RETRIES[how].call(running) if seen[how].size < 3
    end
    assert_equal(ids.to_h { |how, id| [how, [id, id, id, "shipped"]] }, seen)
  end

  def test_retry_waits_for_its_job_and_has_its_own_options
    job("old").enqueue
    during = nil
    successes = 0
    work do |running|
      @worker.instance_variable_get(:@stores).define_singleton_method(:succeeded) { successes += 1 }
      running.arguments = ["新しい"]
      running.retry_job(wait: 1.hour, priority: 7)
      during = counts
    end
    assert_equal [{ reserved: 1 }, { delayed: 1 }, 0, 1], [during, counts, failed_attempts, successes]
    stored = client.find_job(messages("delayed").first.fetch("id"), queue: queue)
    assert_equal [["新しい"], 7], [JSON.parse(stored.body)["arguments"], messages("delayed").first["priority"]]
    assert_in_delta Time.now + 1.hour, stored.due_at, 120
  end

  def test_retry_into_another_queue_or_prefix_is_a_copy
    other = ActiveJob::QueueAdapters::QserverAdapter.new(prefix: "other.")
    2.times { |number| job(number).enqueue }
    work { |running| running.arguments == [0] ? running.retry_job(queue: "other.#{queue}") : other.enqueue(running) }
    assert_equal [{}, 2], [counts, client.counts("other.#{queue}")[:ready]]
  end

  # A retry with other arguments would skip the work that has failed.
  def test_job_that_fails_after_it_has_enqueued_its_retry
    %w[raise timeout exit].product(%w[same other]) { |pair| job(pair).enqueue }
    work(timeout: 1, concurrency: 2) do |running|
      how, arguments = running.arguments.first
      running.arguments = ["next"] if arguments == "other"
      running.retry_job(wait: 1.hour)
      { "raise" => -> { raise KeyError }, "timeout" => -> { sleep }, "exit" => -> { Thread.exit } }.fetch(how).call
    end
    stored = messages("delayed").map { JSON.parse(_1["body"]).values_at("arguments", "executions").flatten }
    assert_equal %w[exit raise timeout].flat_map { [[_1, "other", 0], [_1, "same", 1]] }, stored.sort
  end

  def test_job_that_is_interrupted_after_it_has_enqueued_its_retry
    id = job("old").enqueue.provider_job_id
    work(lease: 600) do |running|
      running.retry_job(wait: 1.hour)
      Thread.new { @worker.interrupt }
      sleep
    end
    await("the release") { !counts[:reserved] } # the worker has closed its connection
    assert_equal [id.to_i], (%w[ready delayed].flat_map { messages(_1) }.map { _1["id"] })
  end

  def test_job_that_enqueues_two_retries
    job.enqueue
    work { |running| %w[a b].each { |part| (running.arguments = [part]) && running.retry_job(wait: 1.hour) } }
    assert_equal %w[a b], delayed_arguments
  end

  def test_retry_waits_for_no_commit
    [ProbeJob, PostponedJob].product([queue, "#{queue}_other"]) { |type, target| job(target, type: type).enqueue }
    work do |running|
      Order.transaction { running.retry_job(queue: running.arguments.first, wait: 1.hour) && raise(ActiveRecord::Rollback) }
    end
    assert_equal [{ delayed: 2 }, 2], [counts, client.counts("#{queue}_other")[:delayed]]
  end

  # The retry would skip the work that was rolled back.
  def test_failed_transaction_repeats_the_job_as_it_was
    job("old").enqueue
    work do |running|
      running.arguments = ["next"]
      Order.transaction { running.retry_job(wait: 1.hour) && raise(KeyError) }
    end
    assert_equal [%w[old], 1], [delayed_arguments, failed_attempts]
  end

  def test_retry_of_a_canceled_job_is_dropped
    job(type: UniqueJob).enqueue
    work { |running| running.retry_job(wait: 1.hour) && client.cancel(queue, running.concurrency_key, running: true) }
    assert_empty counts
    assert_includes @log.string, ": canceled"
  end

  # A crash of the server releases the job too.
  def test_lost_reservation_sends_no_copy
    targets = [queue, "#{queue}_other"].each { |target| job(target).enqueue }
    runs = []
    work do |running|
      target, = running.arguments
      runs << [target, running.executions]
      next if runs.count { _1.first == target } > 1

      client.requeue(Qserver::JobCopies.of(running).original)
      running.retry_job(queue: target, wait: 1.hour)
    end
    assert_equal targets.flat_map { [[_1, 1]] * 2 }, runs.sort
    assert_equal [{}, 0], [counts, client.counts(targets.last)[:delayed]]
  end

  def test_refused_retry_is_no_copy
    id = job.enqueue.provider_job_id
    work do |running|
      own = Thread.current.thread_variable_get(:qserver_client)
      own.define_singleton_method(:retry_in_place) { |*, **| raise Qserver::RefusedError, "disk full" }
      running.retry_job(wait: 1.hour)
    end
    assert_equal([[id, "RetryRefused: disk full"]], messages("delayed").map { [_1["id"].to_s, _1["error"][/.*/]] })
  end

  def test_retry_keeps_the_group_of_its_message
    id = client.enqueue(queue, JSON.generate(job(1, type: LimitedJob).serialize), group: "earlier")
    work { |running| running.retry_job(wait: 1.hour) }
    assert_equal([[id, "earlier"]], messages("delayed").map { _1.values_at("id", "group") })
  end

  def test_group_names
    order = Order.create!
    shared = Class.new(LimitedJob) { limits_concurrency key: "all", group: ->(number) { "shard #{number}" } }
    Basket.set(owner: order) { [job(order, type: LimitedJob), job(7, type: shared), job(3, type: TenantJob)].each(&:enqueue) }
    job(3, type: TenantJob).enqueue
    assert_equal [[], ["LimitedJob/Order/#{order.id}", "2"], ["Order/#{order.id}", "3"], ["shard 7/all", "1"]], take_groups.sort
  end

  def test_concurrency_key_sees_the_arguments_that_serialize_adds
    job(1, type: AppendingJob).enqueue
    ActiveJob.perform_all_later(job(2, type: AppendingJob))
    Order.transaction { job(3, type: AppendingJob).enqueue }
    assert_equal(["AppendingJob/acme"] * 3, messages("ready").map { |message| message["group"] })
  end

  def test_unsupported_limits
    error = assert_raises(ArgumentError) { Class.new(ProbeJob) { limits_concurrency key: :a, to: 2, on_conflict: :discard } }
    assert_match(/expected to: 1/, error.message)
    assert_empty counts
  end

  def test_discard_with_a_higher_limit_blocks_if_solid_queue_declares_it
    several = Class.new(UniqueJob) { self.concurrency_limit = 2 }
    3.times { job(type: several).enqueue }
    assert_equal [["Shop/sync", "2"]] * 3, take_groups
    assert_equal 1, @log.string.scan("on_conflict: :discard requires to: 1").size
  end

  def test_priority_in_a_group_is_clamped
    job(1, type: LimitedJob, priority: 100_000).enqueue
    assert_equal([65_535], messages("ready").map { |message| message.fetch("priority") })
  end

  def test_differences_from_solid_queue_are_logged_once
    type = Class.new(ProbeJob) { limits_concurrency key: ->(id) { id }, group: "Differences", on_conflict: :discard }
    job(0, type: type).enqueue
    refute_includes @log.string, "qserver:"
    (1..2).each { |id| job(id, type: type, priority: 10, wait: 1.hour, queue: "#{queue}_other").enqueue }
    2.times.with_object(Class.new(ProbeJob) { def qserver_group_limit = 1 }) { |_, groupless| job(type: groupless).enqueue }
    ["priority orders only", "each queue separately", "never discarded", "without qserver_group"].each do |text|
      assert_equal 1, @log.string.scan(text).size, text
    end
  end

  def test_own_concurrency_key_is_not_a_limit
    job(type: Class.new(ProbeJob) { def self.concurrency_key(account) = "lock/#{account}" }).enqueue
    assert_equal [[]], take_groups
  end

  def test_deserialized_job_gets_the_group_of_its_arguments
    kept, deleted = Array.new(2) { Order.create! }
    stored = [kept, deleted].map { |order| job(order, type: LimitedJob).serialize }
    deleted.destroy!
    stored.each { |data| ActiveJob::Base.deserialize(data).enqueue }
    assert_equal [[], ["LimitedJob/Order/#{kept.id}", "2"]], take_groups.sort
  end

  def test_retry_keeps_a_group_that_cannot_be_computed_again
    Basket.set(owner: "ann") { job(3, type: TenantJob).enqueue }
    work do
      @worker.stop
      raise ProbeJob::Transient
    end
    assert_equal [%w[ann 3]], take_groups
  end

  def test_discard_on_conflict
    jobs = %w[first second third].map { |argument| job(argument, type: UniqueJob) }
    ActiveJob.perform_all_later(jobs.first(2))
    assert_equal [true, false], jobs.first(2).map(&:successfully_enqueued?)
    assert_nil jobs.last.enqueue.provider_job_id
    assert_includes @log.string, "UniqueJob #{jobs.last.job_id} was discarded"
    seen = []
    work do |running|
      seen << running.arguments.first
      job("during try #{running.executions}", type: UniqueJob).enqueue
      raise ProbeJob::Transient if running.executions < 3

      job("next run", type: UniqueJob, wait: 1.hour).enqueue
    end
    assert_equal [%w[first first first], { delayed: 1 }], [seen, counts]
    assert job("again", type: UniqueJob).enqueue.provider_job_id
  end

  def test_retry_of_a_scheduled_job_replaces_no_other
    job("scheduled", type: UniqueJob, wait: 1.hour).enqueue
    api("POST", "queues/#{queue}/actions", { do: "redrive", state: "delayed" })
    await("the redrive") { counts == { ready: 1 } }
    seen = []
    work do |running|
      seen << running.arguments.first
      next unless seen.size == 1

      job("newer", type: UniqueJob).enqueue
      raise ProbeJob::Transient
    end
    assert_equal %w[scheduled newer scheduled], seen
  end

  def test_unknown_class_is_retried_and_a_malformed_job_is_not
    ["FutureJob", nil].each { |type| client.enqueue(queue, JSON.generate(job.serialize.merge("job_class" => type))) }
    work
    assert_equal({ delayed: 1, dead: 1 }, counts)
    assert_match(/FutureJob/, messages("delayed").first.fetch("error"))
  end

  # Debian does not package job-iteration, so a stand-in provides its registry.
  def test_job_iteration_learns_of_a_stop
    registry = {}
    adapters = Object.const_set(:JobIteration, Module.new).const_set(:InterruptionAdapters, Module.new)
    adapters.define_singleton_method(:register) { |name, adapter| registry[name] = adapter }
    job.enqueue
    seen = []
    work do
      seen << registry.fetch(:qserver).call
      @worker.stop
      seen << registry.fetch(:qserver).call
    end
    assert_equal [false, true], seen
  ensure
    Object.send(:remove_const, :JobIteration)
  end

  def test_executor_wraps_each_job
    2.times { job.enqueue }
    seen = []
    work do
      seen << [Rails.application.executor.active?, Basket.owner]
      Basket.owner = "ann"
    end
    assert_equal [[true, nil]] * 2, seen
  end

  def test_threads_return_their_database_connections
    size = Order.connection_pool.size
    Order.release_connection
    size.times { job.enqueue }
    connections = Concurrent::Array.new
    work(concurrency: size) do
      connections << Order.lease_connection
      await("the other jobs") { connections.size == size }
    end
    assert_equal [{}, size], [counts, connections.uniq.size]
    assert_empty connections.select(&:in_use?)
    refute_includes @log.string, "too small"

    work(concurrency: size + 1)
    assert_includes @log.string, "a database pool of #{size} is too small"
  end

  # A starved job can time out before its insert, so the timeout grows until one gets there.
  def test_timeout_rolls_back_and_returns_the_connection
    connection = nil
    assert_difference_of_orders(0) do
      [1, 10, 60].find do |timeout|
        job.enqueue
        work(timeout: timeout) { Order.transaction { Order.create! && (connection = Order.lease_connection) && sleep } }
        connection
      end
      refute_predicate connection, :in_use?
    end
    assert_match(/\AQserver::TimeoutError/, messages("delayed").last.fetch("error"))
  end

  # The process that extends leases gets these values too, and has not loaded their classes.
  def test_settings_of_other_classes
    url = Qserver::URL.new(URI(ENV.fetch("QSERVER_URL"))).with(password: 1234, timeout: 50.seconds)
    job.enqueue
    work(url: url.with(password: Pathname("x")), lease: 10.minutes) { nil }
    assert_empty counts
    assert_equal ["1234", "/ca.pem"], [url[:password], url.with(ca: Pathname("/ca.pem"))[:ca]]
  end

  private

  def delayed_arguments = messages("delayed").map { |message| JSON.parse(message.fetch("body"))["arguments"].first }.sort

  # Removes the ready jobs, and returns the group and limit of each.
  def take_groups
    Socket.tcp(*client.url.hosts.first) do |socket|
      Array.new(counts.fetch(:ready)) do
        socket.write("mg #{queue} v\r\nmg #{queue}/info v\r\nmd #{queue}\r\n")
        JSON.parse(Array.new(5) { socket.gets }[3]).values_at("group", "group_limit").compact
      end
    end
  end

  def assert_difference_of_orders(difference)
    before = Order.count
    yield
    assert_equal before + difference, Order.count
  end
end
