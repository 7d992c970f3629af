# The adapter with a server that has no groups yet.
require_relative "test_helper"
TestServer.start("-max-format", "3")
require_relative "small_application"
require_relative "support"

class PlainJob < ActiveJob::Base; end

class LimitedJob < ActiveJob::Base
  limits_concurrency key: :sync, on_conflict: :discard
end

class TenantJob < ActiveJob::Base
  def qserver_group = "tenant"
end

class OldFormatTest < Minitest::Test
  include Support

  def setup = ActiveJob::Base.logger = ActiveSupport::TaggedLogging.new(Logger.new(@log = StringIO.new))
  def job(type) = type.new.set(queue: queue)

  def test_limit_of_solid_queue_is_ignored_as_in_older_releases
    Object.const_set(:SolidQueue, Module.new).const_set(:Engine, Class.new)
    assert job(LimitedJob).enqueue.provider_job_id
    jobs = [LimitedJob, PlainJob, TenantJob, LimitedJob].map { |type| job(type) }
    assert_raises(Qserver::BulkError) { ActiveJob.perform_all_later(jobs) }
    assert_equal [[true, true, false, true], { ready: 4 }], [jobs.map(&:successfully_enqueued?), counts]
    assert_equal 1, @log.string.scan("limits_concurrency has no effect").size
  ensure
    Object.send(:remove_const, :SolidQueue)
  end

  def test_latest_run_of_a_task_is_stored_without_its_key
    run = job(PlainJob)
    Qserver::RunCoalescing.mark(run, "task")
    assert run.enqueue.provider_job_id
  end

  def test_batch_is_refused_with_its_jobs
    error = assert_raises(Qserver::RefusedError) { Qserver::Batch.enqueue { job(PlainJob).enqueue } }
    assert_match(/format 5|newer server/, error.message)
    assert_empty counts
  end

  def test_other_groups_are_refused
    [LimitedJob, TenantJob].each do |type|
      assert_match(/format 4|newer server/, assert_raises(Qserver::RefusedError) { job(type).enqueue }.message)
    end
  end
end
