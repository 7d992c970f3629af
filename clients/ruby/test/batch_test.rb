# Batches and cancellation, with a prefix and a user who can only put and take. The tests share one worker.
require_relative "test_helper"
TOKENS = { "app" => %w[-rights put,take=shop.*], "operator" => [] }.to_h do |user, rights|
  [user, IO.popen([TestServer::PROGRAM, "passwd", "-token", *rights, "#{SCRATCH}/users", user], &:read).strip]
end
server = TestServer.start("-max-item-size", "100000", "-auth-file", "#{SCRATCH}/users")
ENV["QSERVER_URL"] = "#{server.url.sub("//", "//app:#{TOKENS["app"]}@")}&prefix=shop."
ENV["TEST_DATABASE"] = "#{SCRATCH}/shop.db"
require_relative "bulk_postponement"
require_relative "small_application"
require_relative "support"
require "minitest/mock"
require "qserver/active_job_worker"

# Rails 8.1 wraps perform_all_later when Active Record loads. The first batch precedes that.
abort "Active Record has loaded too early for this test" unless ActiveRecord.autoload?(:Base)
Qserver::Batch.enqueue { nil }

ActiveRecord::Base.with_connection do |connection|
  connection.create_table(:orders) { |table| table.boolean :enqueued, default: false }
end
class Order < ActiveRecord::Base; end

class BrokenOrder < Order
  after_commit { raise KeyError }
end

class BrokenRollback < Order
  after_rollback { raise KeyError }
end

class Transient < StandardError; end
class GivenUp < StandardError; end
class Obsolete < StandardError; end

class RowJob < ActiveJob::Base
  queue_as :rows
  retry_on Transient, wait: 0, attempts: 3
  retry_on(GivenUp, wait: 0, attempts: 2) { nil }
  discard_on Obsolete
  cattr_accessor :action

  def perform(argument = nil) = action&.call(self, argument)
end

class UniqueJob < RowJob
  limits_concurrency key: :sync, on_conflict: :discard
end

class PostponedJob < RowJob
  self.enqueue_after_transaction_commit = :always
end

class LockedJob < RowJob
  before_enqueue { throw :abort if executions.positive? }
end

# Debian does not package activejob-uniqueness. This stand-in has its strategies' hooks, and one lock for all jobs.
module ActiveJob::Uniqueness
  module Strategies
    Base = Struct.new(:locks, :until_executed) do
      include const_set(:LockingOnEnqueue, Module.new)
      def lock_key = :key
      def unlock(resource:) = locks.delete(resource)
      def after_perform = until_executed && unlock(resource: lock_key)
    end
  end
end

class LockingJob < UniqueJob
  cattr_accessor :lock_strategy
  def lock_strategy_class = lock_strategy.class
  before_enqueue { lock_strategy.locks << :key }
  before_perform { lock_strategy.locks.clear unless lock_strategy.until_executed }
end

class ForeignJob < RowJob
  self.queue_adapter = :inline
end

class ReportJob < ActiveJob::Base
  queue_as :reports
  retry_on Transient, wait: 0
  cattr_accessor :reports

  def perform(event)
    raise Transient if executions == 1 # its retry must keep the result

    reports << [event, batch]
  end
end

class FlakyReportJob < ReportJob
  cattr_accessor :tries, :failures
  before_enqueue do
    next if executions.positive?

    tries << ActiveJob::Arguments.deserialize(serialize["arguments"]).first
    raise KeyError if failures.first == tries.last && failures.shift
  end
end

# What the worker has logged, and the errors that have reached Rails.error.
COMPLAINTS = []
def COMPLAINTS.warn(line) = line.end_with?(": canceled") || push(line)
def COMPLAINTS.report(error, **) = push(error)
Rails.error.subscribe(COMPLAINTS)

worker = Qserver::ActiveJobWorker.new(%w[reports rows], lease: 600, backoff: 0.01, logger: COMPLAINTS)
thread = Thread.new { worker.run(signals: []) }
Minitest.after_run { worker.stop && thread.join }

class BatchTest < Minitest::Test
  include Support
  Batch = Qserver::Batch

  def setup
    ReportJob.reports = []
    RowJob.action = nil
    COMPLAINTS.clear
  end

  def operator = Qserver::Client.new(user: "operator", password: TOKENS["operator"])
  def in_jobs(&action) = RowJob.action = action
  def unserved(type = RowJob) = type.set(queue: queue)
  def waiting = operator.counts(queue)[:ready]

  def enqueue(**options, &block)
    Batch.enqueue(**%i[on_success on_failure on_finish].to_h { [_1, ReportJob.new(_1)] }, **options, &block)
  end

  # Returns the batch as the callbacks saw it.
  def assert_outcome(event, completed:, failed: 0)
    await("the callbacks") { ReportJob.reports.assoc(:on_finish) }
    events, (batch,) = ReportJob.reports.slice!(0..).transpose
    assert_equal [event, :on_finish], events
    assert_equal [completed + failed, completed, failed], [batch.total_jobs, batch.completed_jobs, batch.failed_jobs]
    batch
  end

  def test_client
    reference = client.open_batch("a:b", "finish", name: "día=7%", idle: 600, priority: 3, trace: "t")
    assert_equal "a:b:día=7%", reference
    assert_raises(Qserver::BatchExistsError) { client.open_batch("a:b", "", name: "día=7%") }
    client.enqueue(queue, "one", batch: reference)
    client.enqueue_all([{ queue: queue, body: "two", batch: reference }])
    client.close_batch(reference)
    assert_equal [reference, :closed, 2], client.batch_info(reference).to_h.values_at(:batch, :state, :pending)

    2.times { assert_equal reference, client.reserve(queue, lease: 600).tap { client.ack(_1) }.batch }
    callback = client.reserve("a:b", wait: 120)
    assert_equal ["finish", "t", nil], [callback.body, callback.trace, callback.batch]
    assert_equal [reference, 2, true], callback.batch_result.to_h.values_at(:batch, :done, :succeeded)

    assert_nil client.batch_info(reference)
    assert_raises(Qserver::NoBatchError) { client.enqueue(queue, "late", batch: reference) }
    assert_raises(Qserver::NoBatchError) { client.close_batch(reference) }
    ["name", "queue:", "queue:a/b"].each { |bad| assert_raises(ArgumentError) { client.close_batch(bad) } }
  end

  def test_queue_that_looks_percent_encoded
    reference = client.open_batch("a%41", "", name: "b%42")
    client.enqueue(queue, "", batch: reference)
    assert_equal ["a%41:b%42", 1], client.batch_info(reference).to_h.values_at(:batch, :pending)
  end

  def test_aborted_batch_cannot_be_closed
    reference = client.open_batch(queue, "")
    client.enqueue(queue, "", batch: reference)
    client.abort_batch(reference)
    assert_raises(Qserver::BatchAbortedError) { client.close_batch(reference) }
  end

  def test_lost_responses
    lose_response = lambda do |&before_resend|
      client.instance_variable_get(:@pool).with do |connection|
        connection.define_singleton_method(:read) { super().then { before_resend.call.then { raise EOFError } } }
      end
    end
    lose_response.call { nil }
    reference = client.open_batch(queue, "")
    lose_response.call { await("the callback") { waiting == 1 } }
    client.close_batch(reference)
    assert_equal 1, waiting
  end

  def test_copies_stay_in_the_batch
    ended = []
    in_jobs do |job, how|
      next ended << job.batch.metadata[:user] if job.executions == 3

      how == :continue ? job.retry_job : raise(Transient)
    end
    enqueue(description: "Import", metadata: { file: "a" }, user: 7) do
      2.times { UniqueJob.perform_later }
      ActiveJob.perform_all_later(RowJob.new(:continue), RowJob.new.set(wait: 0.01))
    end

    batch = assert_outcome(:on_success, completed: 3)
    assert_equal [7, 7, 7], ended
    assert_equal ["Import", { "file" => "a", "user" => 7 }], [batch.description, batch.metadata]
    assert_equal [:completed, 100, nil], [batch.status, batch.progress_percentage, batch.failed_at]
    assert_operator batch.created_at, :<=, batch.finished_at
  end

  def test_member_that_is_discarded_for_a_job_outside_the_batch
    unserved(UniqueJob).perform_later
    enqueue { unserved(UniqueJob).perform_later }
    assert_outcome(:on_failure, completed: 0, failed: 1)
  end

  def test_jobs_that_finally_fail_are_not_completed
    in_jobs { |_, error| raise error }
    enqueue do
      [Transient, GivenUp, Obsolete].each { |error| RowJob.perform_later(error) }
      LockedJob.perform_later(Transient)
    end
    assert_equal :failed, assert_outcome(:on_failure, completed: 1, failed: 3).status
  end

  def test_members_retry_keeps_its_id_and_key
    seen = []
    in_jobs do |job|
      seen << [job.provider_job_id, Qserver::JobCopies.of(job).original.key]
      raise Transient if job.executions < 3
    end
    job = UniqueJob.new
    enqueue { job.enqueue }
    assert_outcome(:on_success, completed: 1)
    assert_equal [[job.provider_job_id, job.concurrency_key]] * 3, seen
  end

  # The runs of one message must not share the dedup IDs of their copies.
  def test_member_that_enqueues_two_retries_in_each_run
    runs = []
    in_jobs do |job, name|
      runs << name
      %w[a b].each { |part| (job.arguments = [name + part]) && job.retry_job } if name.size < 2
    end
    enqueue { RowJob.perform_later("") }
    await("the callbacks") { ReportJob.reports.assoc(:on_finish) }
    assert_equal [[""] + %w[a aa ab b ba bb], :on_success], [runs.sort, ReportJob.reports.dig(0, 0)]
  end

  def test_redelivered_member_has_one_retry
    runs = []
    in_jobs do |job|
      runs << job.executions
      job.retry_job if job.executions == 1
      client.requeue(Qserver::JobCopies.of(job).original) if runs.one?
    end
    enqueue { RowJob.perform_later }
    assert_outcome(:on_success, completed: 1)
    assert_equal [1, 1, 2], runs
  end

  def test_member_adds_jobs_only_through_its_batch
    in_jobs do |job, parent|
      unserved.perform_later
      Thread.new { job.batch.enqueue { RowJob.perform_later } }.join if parent
    end
    batch = enqueue { RowJob.perform_later(true) }
    assert_outcome(:on_success, completed: 2)
    assert_raises(Batch::AlreadyFinished) { batch.enqueue { flunk } }
  end

  def test_unfinished_batch
    batch = enqueue(name: "daily", user: 7) do |own|
      assert_equal [:pending, "reports:daily"], [own.status, Batch.current_batch_id]
      own.enqueue { unserved.perform_later }
      unserved.perform_later
    end
    client.ack(client.reserve(queue, lease: 600))
    found = Batch.find(batch.id)
    assert_equal [:enqueued, 1, 50], [found.status, found.pending_jobs, found.progress_percentage]
    assert_raises(Qserver::PermissionError) { found.metadata }
    Batch.adapter.stub(:client, operator) { assert_equal 7, found.metadata[:user] }
    assert_raises(Qserver::BatchExistsError) { enqueue(name: "daily") { unserved.perform_later } }

    client.ack(client.reserve(queue, lease: 600))
    assert_outcome(:on_success, completed: 2)
    assert_nil Batch.find_by(id: batch.id)
    enqueue(name: "daily") { unserved.perform_later }
    assert_predicate batch.reload, :finished?
    assert_raises(Batch::Unsupported) { batch.succeeded? }
  end

  def test_empty_batch_and_batch_without_callbacks
    enqueue
    assert_outcome(:on_success, completed: 0)
    assert_match(/\Arows:/, Batch.enqueue { RowJob.perform_later }.tap { |b| await("it") { b.reload.finished? } }.id)
  end

  def test_repeated_callback_enqueues_nothing
    Batch.enqueue(on_success: ReportJob.new(:on_success).set(queue: queue))
    message = client.reserve(queue, wait: 120, lease: 600)
    data = JSON.parse(message.body)
    link = Qserver::BatchLink.extract(data, message)
    2.times { ActiveJob::Base.deserialize(data).tap { link.attach(_1) }.perform_now }
    assert_equal 1, waiting
  end

  def test_block_that_raises
    assert_raises(KeyError) { enqueue(name: queue) { unserved.perform_later && raise(KeyError) } }
    assert_equal [0, nil], [waiting, Batch.find_by(id: "reports:#{queue}")]

    assert_raises(KeyError) { enqueue(name: queue) { 1001.times { unserved.perform_later } && raise(KeyError) } }
    assert_equal [1000, :aborted], [waiting, client.batch_info("reports:#{queue}").state]
    operator.purge(queue)
    assert_outcome(:on_failure, completed: 0, failed: 1000)
  end

  def test_refused_member
    Rails.application.config.qserver.raise_on_refusal = false
    assert_raises(Qserver::BulkError) { enqueue { ["", "x" * 100_000].each { RowJob.perform_later(_1) } } }
    assert_outcome(:on_failure, completed: 1)

    enqueue { refute RowJob.set(queue: "bad name").perform_later }
    assert_outcome(:on_failure, completed: 0)
  ensure
    Rails.application.config.qserver.raise_on_refusal = true
  end

  def test_batch_waits_for_the_commit
    [RowJob, PostponedJob].each do |type|
      job = type.new(order = Order.new)
      Order.transaction do
        batch = enqueue { job.enqueue }
        batch.enqueue { ActiveJob.perform_all_later(type.new) }
        order.save!
        assert_nil client.batch_info(batch.id)
      end
      assert_outcome(:on_success, completed: 2)
      assert job.provider_job_id
    end
  end

  def test_bulk_enqueue_that_rails_would_postpone
    Order.transaction { enqueue { ActiveJob.perform_all_later(Array.new(2) { PostponedJob.new }) } }
    assert_outcome(:on_success, completed: 2)
  end

  def test_job_that_is_passed_to_the_adapter_is_a_member
    enqueue { RowJob.queue_adapter.enqueue_all([RowJob.new]) && RowJob.queue_adapter.enqueue(RowJob.new) }
    assert_outcome(:on_success, completed: 2)
  end

  def test_member_fails_if_it_cannot_abort_an_incomplete_batch
    in_jobs do |job|
      next if job.executions > 1

      Batch.adapter.client.stub(:abort_batch, ->(_) { raise Qserver::UnavailableError }) do
        job.batch.enqueue { Order.transaction { unserved.perform_later && raise(ActiveRecord::Rollback) } }
      end
    rescue Qserver::UnavailableError
      raise Qserver::PermanentError
    end
    enqueue { RowJob.perform_later }
    assert_outcome(:on_failure, completed: 0, failed: 1)
  end

  def test_retry_later_is_an_ordinary_exception_in_active_job
    runs = 0
    in_jobs { raise Qserver::RetryLater, 1.hour if (runs += 1) == 1 }
    enqueue { RowJob.perform_later }
    assert_outcome(:on_success, completed: 1)
    assert_match(/failed on attempt 1: Qserver::RetryLater/, COMPLAINTS.grep(String).join)
  end

  def test_idle
    sent = []
    open = Batch.adapter.client.method(:open_batch)
    Batch.adapter.client.stub(:open_batch, ->(*args, **options) { (sent << options[:idle]) && open.call(*args, **options) }) do
      [10.minutes, 90, "yes", true, 0, 0.seconds, 90.days].each do |idle|
        assert_equal idle.as_json, Batch.enqueue(idle: idle).metadata[:idle]
      end
    end
    assert_equal [600, 90, *[nil] * 5], sent
  end

  def test_slow_block_sends_its_jobs_before_the_batch_is_idle
    enqueue do |batch|
      batch.enqueue # opens it
      2.times { RowJob.perform_later }
      assert_equal 0, batch.reload.total_jobs
      batch.stub(:idle, 0) { RowJob.perform_later }
      assert_equal 2, batch.reload.total_jobs
    end
    assert_outcome(:on_success, completed: 3)
  end

  # The producer is killed as by a deploy: before it sends its second slice, and just after it has sent its third.
  def test_repeatable_producer_of_the_guide
    recipe = File.read("#{__dir__}/../../../docs/rails.md")[/^class EnqueueRowsJob.*?^end$/m]
    Object.class_eval(recipe.sub("ApplicationJob", "RowJob").sub("ImportRowJob", "RowJob").sub("import.rows", "Order").sub("500", "2"))
    Order.delete_all
    ids = Array.new(6) { Order.create!.id }
    runs = []
    in_jobs { |_, id| runs << id }

    sends = 0
    store = Batch.adapter.method(:store_members)
    interrupted = lambda do |snapshots|
      Thread.exit if (sends += 1) == 3
      store.call(snapshots)
      Thread.exit if sends == 5
    end
    Batch.adapter.stub(:store_members, interrupted) do
      enqueue(name: "import") { EnqueueRowsJob.perform_later(nil) }
      assert_outcome(:on_success, completed: 9)
    end
    assert_equal (ids + ids.last(2)).sort, runs.sort
  end

  def test_cancel
    batch = enqueue { unserved.perform_later && RowJob.set(wait: 600).perform_later }
    refute_predicate batch, :aborted?
    assert Batch.find(batch.id).cancel

    assert_predicate assert_outcome(:on_failure, completed: 0, failed: 2), :aborted?
    assert_equal [0, false], [waiting, batch.cancel]
  end

  def test_member_sees_an_abort
    seen = []
    in_jobs { |job| seen << job.batch.aborted? << client.abort_batch(job.batch_id).then { job.batch.aborted? } }
    enqueue { RowJob.perform_later }
    assert_outcome(:on_failure, completed: 1)
    assert_equal [false, true], seen
  end

  def test_member_of_a_canceled_batch_ends_quietly
    endings = [->(_) {}, ->(_) { raise Transient }, ->(job) { job.batch.enqueue { flunk } }]
    endings.product(%i[itself operator]) do |ending, canceler|
      seen = []
      in_jobs do |job|
        canceler == :itself ? job.batch.cancel : client.cancel_batch(job.batch_id)
        seen << job.batch.aborted? << job.batch.canceled? << job.queue_adapter.stopping?
        ending.call(job)
      end
      enqueue { RowJob.perform_later }
      assert_predicate assert_outcome(:on_failure, completed: 0, failed: 1), :canceled?
      assert_equal [[true, true, true], []], [seen, COMPLAINTS]
    end
  end

  def test_batch_is_canceled_while_a_members_retry_is_on_its_way
    in_jobs do |job|
      own = Thread.current.thread_variable_get(:qserver_client)
      cancel = -> { client.cancel_batch(job.batch_id) }
      own.define_singleton_method(:extend_lease) { |*| singleton_class.remove_method(:extend_lease) && cancel.call.nil? }
      job.retry_job(queue: queue)
    end
    enqueue { RowJob.perform_later }
    assert_outcome(:on_failure, completed: 0, failed: 1)
    run_unique_job { nil }
    assert_equal [0, []], [waiting, COMPLAINTS]
  end

  def test_failing_rollback_callback_sends_no_member
    enqueue do
      RowJob.perform_later
      assert_raises(KeyError) do
        Order.transaction { BrokenRollback.create! && unserved.perform_later && raise(ActiveRecord::Rollback) }
      end
    end
    assert_equal 0, waiting
    assert_outcome(:on_failure, completed: 1)
  end

  def test_block_that_cancels_its_batch
    job = nil
    enqueue { |batch| batch.cancel && (job = unserved.perform_later) }
    assert_outcome(:on_failure, completed: 0)
    assert_equal [0, false], [waiting, job.successfully_enqueued?]
  end

  def test_producer_of_a_canceled_batch_stops_and_leaves_a_later_one_alone
    [[false, true], [true, true], [true, false]].each_with_index do |(reopened, more_jobs), number|
      produce = lambda do
        enqueue(name: "stopped#{number}") do |batch|
          batch.enqueue { unserved.perform_later }
          client.cancel_batch(batch.id)
          assert_outcome(:on_failure, completed: 0, failed: 1)
          client.open_batch("reports", "", name: "stopped#{number}") if reopened
          unserved.perform_later if more_jobs
        end
      end
      more_jobs ? assert_raises(Batch::AlreadyFinished, &produce) : produce.call
      assert_equal [:open, 0], client.batch_info("reports:stopped#{number}").to_h.values_at(:state, :total) if reopened
    end
    assert_equal 0, waiting
  end

  def test_batch_survives_a_commit_callback_that_raises
    [RowJob, PostponedJob].each do |type|
      job = type.new
      assert_raises(KeyError) { Order.transaction { enqueue { BrokenOrder.create! && job.enqueue } } }
      assert job.provider_job_id
      assert_outcome(:on_success, completed: 1)
    end
    assert_equal :always, PostponedJob.enqueue_after_transaction_commit
  end

  def test_commit_callback_that_raises_inside_the_block
    enqueue { assert_raises(KeyError) { Order.transaction { PostponedJob.perform_later(BrokenOrder.create!) } } }
    assert_outcome(:on_success, completed: 1)
  end

  def test_rollback_in_a_members_block
    in_jobs { |job| job.batch.enqueue { Order.transaction { unserved.perform_later && raise(ActiveRecord::Rollback) } } }
    enqueue { RowJob.perform_later }
    assert_outcome(:on_failure, completed: 1)
  end

  def test_refusal_in_a_members_block_fails_the_batch_only_if_a_job_was_stored
    in_jobs do |job, sizes|
      job.batch.enqueue { sizes.each { RowJob.perform_later("x" * _1) } } if sizes.is_a?(Array) && job.executions == 1
    rescue Qserver::BulkError
      raise Transient
    end
    enqueue { RowJob.perform_later([100_000]) }
    assert_outcome(:on_success, completed: 1)
    enqueue { RowJob.perform_later([1, 100_000]) }
    assert_outcome(:on_failure, completed: 2)
  end

  def test_producer_does_not_raise_if_the_batch_is_aborted_before_the_close
    enqueue do |batch|
      batch.enqueue { unserved.perform_later }
      client.abort_batch(batch.id)
    end
    client.ack(client.reserve(queue, lease: 600))
    assert_outcome(:on_failure, completed: 1)

    enqueue do |batch|
      client.abort_batch(batch.enqueue.id)
      assert_outcome(:on_failure, completed: 0)
    end
  end

  def enqueue_flaky_callbacks(*failures)
    FlakyReportJob.tries = []
    FlakyReportJob.failures = failures
    enqueue(on_success: FlakyReportJob.new(:on_success), on_finish: FlakyReportJob.new(:on_finish))
    await("the callbacks") { ReportJob.reports.size == 2 }
    assert(ReportJob.reports.slice!(0..).all? { |_, batch| batch.succeeded? })
    FlakyReportJob.tries
  end

  def test_only_the_failed_callback_is_enqueued_again
    %i[on_success on_finish].each do |event|
      assert_equal [:on_success, :on_finish, event, event], enqueue_flaky_callbacks(event, event)
    end
  end

  def test_callback_is_not_repeated_while_the_batchs_queue_is_full
    store = Batch.adapter.client.method(:enqueue)
    refuse = lambda do |queue, body, **options|
      body.include?("BatchCallbackJob") ? raise(Qserver::QueueFullError) : store.call(queue, body, **options)
    end
    tries = Batch.adapter.client.stub(:enqueue, refuse) { enqueue_flaky_callbacks(:on_finish, :on_finish) }
    assert_equal %i[on_success on_finish on_finish on_finish], tries
  end

  def test_rollback
    [RowJob, PostponedJob].each do |type|
      Order.transaction { enqueue { unserved(type).perform_later } && raise(ActiveRecord::Rollback) }
      enqueue do
        Order.transaction { type.perform_later }
        Order.transaction { unserved(type).perform_later && raise(ActiveRecord::Rollback) }
      end
      assert_outcome(:on_failure, completed: 1)
      assert_equal 0, waiting
    end
  end

  def test_unsupported_calls
    assert_raises(Batch::Unsupported) { enqueue { ForeignJob.perform_later } }
    assert_raises(Batch::Unsupported) { enqueue { ActiveJob.perform_all_later([ForeignJob.new]) } }
    assert_raises(Batch::Unsupported) { enqueue(on_finish: ForeignJob) }
    assert_raises(Batch::Unsupported) { enqueue(&:jobs) }
    assert_raises(Batch::Unsupported) { Batch.where(description: "Import") }
    assert_raises(Batch::Unsupported) { Batch.find_by(description: "Import") }
    %i[new find_or_create_by! find_by_description clearable].each { |call| assert_raises(Batch::Unsupported) { Batch.public_send(call) } }
    %i[on_finish= update_column with_lock].each { |call| assert_raises(Batch::Unsupported) { enqueue { _1.public_send(call) } } }
    assert_raises(NoMethodError) { Batch.enqeue }
    ActiveSupport::Inflector.stub(:safe_constantize, nil) { assert_equal [Batch], Array(Batch), "without Active Record" }
    assert Qserver::RecurringRun.direct?(RowJob.new), "the hook of batches must not count as an enqueue callback"
  end

  def test_test_adapter
    adapter = ActiveJob::Base.queue_adapter
    ActiveJob::Base.queue_adapter = :test
    enqueue { RowJob.perform_later }
    assert_equal [RowJob], ActiveJob::Base.queue_adapter.enqueued_jobs.map { _1[:job] }
  ensure
    ActiveJob::Base.queue_adapter = adapter
  end

  def test_retry_does_not_revive_a_canceled_job
    seen = []
    in_jobs do |job|
      next seen << job.queue_adapter.stopping? unless job.is_a?(UniqueJob)

      cancel(job)
      Qserver::JobCopies.of(job).canceled? # as the lease extender finds out
      job.retry_job(queue: queue)
      seen << job.queue_adapter.stopping?
      RowJob.perform_later
    end
    UniqueJob.perform_later
    await("both jobs") { seen.size == 2 }
    assert_equal [[true, false], 0], [seen, waiting]
  end

  def cancel(job) = client.cancel("rows", job.concurrency_key, running: true)

  # Runs the block in a job, and waits until the worker has settled that job.
  def run_unique_job
    settled = false
    in_jobs do |job|
      next settled = true unless job.is_a?(UniqueJob)

      yield job
      RowJob.perform_later
    end
    UniqueJob.perform_later
    await("the next job") { settled }
  end

  def test_cancellation_outlasts_the_servers_memory_of_it
    run_unique_job do |job|
      cancel(job)
      own = Thread.current.thread_variable_get(:qserver_client)
      own.extend_lease(Qserver::JobCopies.of(job).original, 600)
      own.stub(:touch, "EN") { job.retry_job(queue: queue) }
    end
    assert_equal 0, waiting
  end

  def test_cancellation_releases_a_uniqueness_lock
    [[false, Transient], [true, KeyError]].each do |until_executed, error|
      LockingJob.lock_strategy = ActiveJob::Uniqueness::Strategies::Base.new([], until_executed)
      settled = false
      in_jobs do |job|
        next settled = true unless job.is_a?(LockingJob)

        cancel(job) && RowJob.perform_later && raise(error)
      end
      LockingJob.perform_later
      await("the next job") { settled }
      assert_empty LockingJob.lock_strategy.locks
    end
  end

  def test_retry_on_another_thread_does_not_revive_a_canceled_job
    run_unique_job { |job| cancel(job) && Thread.new { job.retry_job(queue: queue) }.join }
    assert_equal 0, waiting
  end

  def test_retry_is_dropped_if_the_job_is_canceled_before_the_commit
    run_unique_job { |job| Order.transaction { job.retry_job(queue: queue) && cancel(job) } }
    assert_equal 0, waiting
  end

  def test_retry_after_the_ack_is_sent
    acked = nil
    run_unique_job { |job| acked = job }
    acked.retry_job(queue: queue)
    assert_equal 1, waiting
  end

  def test_canceled_member_leaves_a_later_batch_with_its_name_alone
    %i[before inside].each do |moment|
      error = nil
      in_jobs do |job|
        replace = lambda do
          cancel(job)
          await("the batch's end") { client.batch_info(job.batch_id).nil? }
          client.open_batch("reports", "", name: moment)
        end
        replace.call if moment == :before
        job.batch.enqueue { unserved.perform_later && moment == :inside && replace.call }
      rescue Batch::AlreadyFinished => e
        error = e
      end
      batch = enqueue(name: moment) { UniqueJob.perform_later }

      assert_outcome(:on_failure, completed: 0, failed: 1)
      assert_equal [:open, 0], client.batch_info(batch.id).to_h.values_at(:state, :total)
      assert error
    end
  end

  def test_application_keeps_its_own_batch_methods
    helper = Class.new do
      prepend Qserver::BatchLink::Accessors
      def batch(rows, size:, &block) = rows.each_slice(size).map(&block)
    end
    assert_equal [3, 3], helper.new.batch([1, 2, 3], size: 2, &:sum)

    delegator = Class.new(RowJob) do
      delegate_missing_to :record
      def record = Struct.new(:batch, :batch_id).new(1, 2)
    end
    assert_equal [[1, 2], [nil, nil]], [delegator.new, RowJob.new].map { [_1.batch, _1.batch_id] }
  end

  def test_extend_lease_accepts_a_job_without_a_reservation
    job = Qserver::Job.new(queue: queue, receipt: 5)
    job.singleton_class.undef_method(:reservation)
    refute client.extend_lease(job, 5)
  end

  def test_member_with_an_ended_lease_runs_again_instead_of_its_retry
    runs = []
    in_jobs do |job|
      runs << job.executions
      client.requeue(Qserver::JobCopies.of(job).original) && raise(Transient) if runs.one?
    end
    enqueue { RowJob.perform_later }
    assert_outcome(:on_success, completed: 1)
    assert_equal [1, 1], runs
  end
end
