# Jobs that are enqueued in a database transaction.
require_relative "test_helper"
TestServer.start
ENV["TEST_DATABASE"] = "#{SCRATCH}/shop.db"
ENV["TEST_DEFAULTS"] = "7.1" # with these, Rails itself waits for no commit
require_relative "bulk_postponement"
require_relative "small_application"
require_relative "support"
require "minitest/mock"

ActiveRecord::Base.with_connection { |connection| connection.create_table(:orders) }
I18n.available_locales = %i[en ja]

class Order < ActiveRecord::Base; end

class BrokenOrder < Order
  after_commit { raise KeyError }
end

class Upload < Order
  attr_accessor :on_commit

  before_commit { on_commit.call("before commit") }
  after_commit { on_commit.call("after commit") }
end

class Archive < ActiveRecord::Base
  establish_connection "sqlite3:#{SCRATCH}/archive.db"
end

class PlainJob < ActiveJob::Base; end

class PostponedJob < PlainJob
  self.enqueue_after_transaction_commit = ActiveJob::VERSION::MAJOR < 8 ? :always : true
end

class GroupedJob < PlainJob
  def qserver_group = arguments.first
end

class TransactionTest < Minitest::Test
  include Support
  CONFIG = Rails.application.config.qserver
  ENQUEUES = [:enqueue.to_proc, ActiveJob.method(:perform_all_later)].freeze

  def setup
    ActiveJob::Base.logger = ActiveSupport::TaggedLogging.new(Logger.new(@log = StringIO.new))
    @reports = []
    Rails.error.subscribe(self)
    Order.delete_all
  end

  def teardown
    CONFIG.raise_on_refusal = true
    Rails.error.unsubscribe(self)
  end

  def report(error, **) = @reports << error
  def job(argument = nil, type: PlainJob, **options) = type.new(argument).set(queue: queue, **options)
  def adapter = ActiveJob::Base.queue_adapter
  def logged_failures = @log.string.scan(/(\S+) was not enqueued/).flatten

  def test_job_is_serialized_at_the_call
    ENQUEUES.each do |enqueue|
      arguments = [+"ann", [1, 2]]
      Order.transaction do
        I18n.with_locale(:ja) { enqueue.call(GroupedJob.new(*arguments).set(queue: queue)) }
        arguments.each(&:clear)
        assert_empty counts
      end
      message = client.reserve(queue, lease: 600).tap { client.ack(_1) }
      assert_equal ["ann", ["ann", [1, 2]], "ja"], [message.group, *JSON.parse(message.body).values_at("arguments", "locale")]
    end
  end

  # Rails 8.0 passes false to the class for each of these settings.
  def test_global_setting_that_rails_drops
    original = ActiveJob::Base.enqueue_after_transaction_commit
    { default: true, true => true, never: false, false => false }.each do |setting, waits|
      Rails.application.config.active_job.enqueue_after_transaction_commit = setting
      ActiveJob::Base.enqueue_after_transaction_commit = false
      Order.transaction { assert_equal waits, job.enqueue.provider_job_id.nil?, setting.inspect }
    end
  ensure
    Rails.application.config.active_job.delete(:enqueue_after_transaction_commit)
    ActiveJob::Base.enqueue_after_transaction_commit = original
    ActiveJob::Base.qserver_sends_at_once = nil
  end

  def test_invalid_argument_rolls_back
    assert_raises(ActiveJob::SerializationError) { Order.transaction { Order.create! && job(Object.new).enqueue } }
    assert_equal 0, Order.count
  end

  def test_record_that_is_saved_after_the_call
    ENQUEUES.each do |enqueue|
      order = Order.new
      Order.transaction do
        enqueue.call(job(order))
        order.save!
      end
      assert_equal [order], ActiveJob::Arguments.deserialize(take_arguments)
      assert_raises(ActiveJob::SerializationError) { enqueue.call(job(Order.new)) }
    end
  end

  def test_wait_starts_at_the_call
    Order.transaction { Time.stub(:now, Time.now - 7200) { job(wait: 1.hour).enqueue } }
    assert_equal({ ready: 1 }, counts)
  end

  def test_enqueue_waits_for_the_outermost_commit
    ENQUEUES.each do |enqueue|
      kept = job("kept")
      Order.transaction do
        enqueue.call(kept)
        Order.transaction(requires_new: true) { enqueue.call(job("nested")) }
        Order.transaction(requires_new: true) { enqueue.call(job("undone")).then { raise ActiveRecord::Rollback } }
        Archive.transaction { enqueue.call(job("two databases")) }
        assert_equal [{}, true, nil], [counts, kept.successfully_enqueued?, kept.provider_job_id]
      end
      assert_equal messages("ready").first.fetch("id").to_s, kept.provider_job_id
      assert_equal ["kept", "nested", "two databases"], take_arguments
    end
  end

  def test_rollback_drops_the_job
    Order.transaction { job.enqueue && Archive.transaction { job.enqueue } && raise(ActiveRecord::Rollback) }
    assert_empty counts
  end

  def test_each_dropped_job_is_logged_once
    jobs = Array.new(5) { job }
    Order.transaction do
      job("kept").enqueue
      Order.transaction(requires_new: true) do
        jobs[0].enqueue
        raise ActiveRecord::Rollback
      end
    end
    assert_raises(KeyError) do
      Order.transaction do
        ActiveJob.perform_all_later(jobs[1], jobs[2])
        Order.transaction(requires_new: true) { jobs[3].enqueue }
        Archive.transaction do
          jobs[4].enqueue
          raise KeyError
        end
      end
    end
    assert_equal jobs.map(&:job_id).sort, @log.string.scan(/(\S+) was dropped/).flatten.sort
    assert jobs.none?(&:successfully_enqueued?)
    assert_equal ["kept"], take_arguments
  end

  # The manual recommends both ways.
  def test_id_is_known_in_a_commit_callback_and_after_all_commits
    ids = []
    Order.transaction do
      Upload.create!(on_commit: ->(event) { ids << job.enqueue.provider_job_id if event == "after commit" })
      deferred = job.enqueue
      ActiveRecord.after_all_transactions_commit { ids << deferred.provider_job_id }
    end
    assert_equal([true, true], ids.map { |id| client.cancel_job(id, queue: queue) })
  end

  def test_transaction_of_a_test_case_defers_nothing
    Order.transaction(joinable: false) do
      job.enqueue
      Order.transaction { job.enqueue }
      assert_equal({ ready: 2 }, counts)
    end
  end

  def test_settings_of_the_class
    settings = { nil => false, true => false, false => true }
    settings.update(default: false, always: false, never: true) if ActiveJob::VERSION::MAJOR < 8
    settings.each do |setting, immediate|
      type = Class.new(PlainJob) { self.enqueue_after_transaction_commit = setting }
      Order.transaction do
        job("one", type: type).enqueue
        ActiveJob.perform_all_later(job("plain"), job("bulk", type: type))
        assert_equal immediate ? %w[one bulk] : [], take_arguments, setting.inspect
      end
      assert_equal immediate ? %w[plain] : %w[bulk one plain], take_arguments.sort
    end
  end

  def test_jobs_are_sent_in_order_after_the_commit_callbacks_of_all_records
    Order.transaction do
      Order.transaction(requires_new: true) { job("first").enqueue }
      Upload.create!(on_commit: ->(event) { job(event).enqueue })
      job("second").enqueue
    end
    assert_equal ["after commit", "first", "second", "before commit"], take_arguments
  end

  def test_failing_commit_callback_loses_no_job
    assert_raises(KeyError) { Order.transaction { job("before").enqueue && BrokenOrder.create! && job("after").enqueue } }
    assert_equal %w[before after], take_arguments
  end

  def test_failing_commit_callback_loses_no_job_that_rails_postpones
    ENQUEUES.each do |enqueue|
      assert_raises(KeyError) { Order.transaction { enqueue.call(job("record", type: PostponedJob)).then { BrokenOrder.create! } } }
      assert_raises(KeyError) do
        Order.transaction do
          ActiveRecord.after_all_transactions_commit { raise KeyError }
          enqueue.call(job("block", type: PostponedJob))
        end
      end
      Order.transaction { enqueue.call(job("undone", type: PostponedJob)).then { raise ActiveRecord::Rollback } }
      assert_equal %w[record block], take_arguments
    end
  end

  def test_postponed_job_keeps_the_locale_of_the_call
    Order.transaction { I18n.with_locale(:ja) { job(type: PostponedJob).enqueue } }
    assert_equal "ja", JSON.parse(client.reserve(queue).body)["locale"]
  end

  def test_failed_commit_drops_its_jobs
    Order.lease_connection.execute("CREATE TABLE lines (order_id REFERENCES orders DEFERRABLE INITIALLY DEFERRED)")
    ENQUEUES.each do |enqueue|
      assert_raises(ActiveRecord::InvalidForeignKey) do
        Order.transaction { enqueue.call(job("failed")).then { Order.lease_connection.execute("INSERT INTO lines VALUES (0)") } }
      end
      Order.transaction { enqueue.call(job("next")) }
      assert_equal %w[next], take_arguments
    end
  end

  # After a statement has failed, PostgreSQL answers COMMIT with a rollback, and Active Record reports a success.
  def test_commit_that_postgresql_turns_into_a_rollback
    driver = Order.lease_connection.raw_connection
    driver.define_singleton_method(:transaction_status) { 3 }
    Order.transaction { job.enqueue }
    assert_empty counts
    assert_includes @log.string, "was dropped"
  ensure
    driver.singleton_class.remove_method(:transaction_status)
  end

  def test_refusal_raises_and_loses_no_other_job
    configure(max_items: 1)
    single, bulk, later = jobs = [job, job, job(queue: "#{queue}_later")]
    assert_raises(Qserver::QueueFullError) do
      Order.transaction do
        Order.create! && job.enqueue && single.enqueue
        ActiveJob.perform_all_later(bulk, job(queue: later.queue_name))
        later.enqueue
      end
    end
    assert_equal [1, 2, [false, false, true]], [Order.count, client.counts(later.queue_name)[:ready], jobs.map(&:successfully_enqueued?)]
    assert_equal [[single.job_id, bulk.job_id], 2], [logged_failures, @reports.size]
  end

  def test_quiet_refusal_is_reported
    CONFIG.raise_on_refusal = false
    configure(max_items: 1)
    job.enqueue
    jobs = ENQUEUES.map { |enqueue| job.tap { |refused| Order.transaction { enqueue.call(refused) } } }
    assert_equal([[false, ActiveJob::EnqueueError]] * 2, jobs.map { [_1.successfully_enqueued?, _1.enqueue_error.class] })
    assert_equal [jobs.map(&:job_id), 2], [logged_failures, @reports.size]
    assert_equal false, job.enqueue
    assert_raises(Qserver::QueueFullError) { Order.transaction { job.tap { _1.executions = 1 }.retry_job } }
  end

  def test_refused_resend_is_no_outage
    results = [Qserver::RefusedResendError.for(Qserver::QueueFullError.new), 7]
    adapter.client.stub(:enqueue, ->(*, **) { results.shift.tap { |result| raise result if result.is_a?(Exception) } }) do
      assert_raises(Qserver::RefusedResendError) { Order.transaction { [job, job].each(&:enqueue) } }
    end
    assert_empty results
  end

  def test_commit_waits_for_an_outage_once
    jobs = [job, job, job(type: PostponedJob), job(type: PostponedJob)]
    calls = 0
    adapter.client.stub(:enqueue, ->(*, **) { raise Qserver::UnavailableError, "outage #{calls += 1}" }) do
      assert_raises(Qserver::UnavailableError) { Order.transaction { jobs.each(&:enqueue) } }
    end
    assert_equal [1, jobs.map(&:job_id)], [calls, logged_failures]
    Order.transaction { job.enqueue }
    assert_equal({ ready: 1 }, counts)
  end
end
