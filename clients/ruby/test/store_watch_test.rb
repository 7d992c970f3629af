# The rule for outages, with a fake clock and a fake database. outage_test.rb has the worker and the stores.
require_relative "test_helper"
require "active_support"
require "active_support/core_ext/object/blank"
require "active_support/core_ext/object/try"
require "json"
require "minitest/mock"
require "qserver/give_back"
require "qserver/store_watch"
require "qserver/queue_selection"
require "qserver/url"
require "qserver/waiting_hint"

# An application that lacks the gem redis-client may use its name.
module RedisClient; end

GiveBack = Qserver.const_get(:GiveBack)

class GiveBackTest < Minitest::Test
  CASES = JSON.parse(File.read("#{__dir__}/../../testdata/give-backs.json"))

  def at(time, &block) = Time.stub(:now, Time.at(time), &block)

  def test_shared_cases
    CASES.fetch("jobs").each do |job|
      error, number, time = job.values_at("error", "next", "time")
      give_back = GiveBack.new(error)
      assert_equal job.values_at("earlier", "store"), [give_back.earlier_error, give_back.store], job
      assert_equal [number && CASES["delays"][number - 1]], [give_back.next_delay], job
      assert_equal !time.nil?, at(time.to_i) { give_back.waits?(0) }, job
      next unless number

      wanted = [*job["earlier"].presence, "waiting for redis: IOError: closed", "give-back #{number} at 77"].join("\n")
      assert_equal wanted, at(77) { give_back.next_error("redis", "IOError: closed\njob.rb:3") }, job
    end
  end

  def test_each_give_back_has_its_delay_and_its_wait
    CASES["waits"].zip(CASES["delays"]).each.with_index(1) do |(wait, delay), number|
      give_back = GiveBack.new("waiting for database: refused\ngive-back #{number} at 1000")
      assert_equal delay, give_back.delay
      assert at(999 + wait) { give_back.waits?(1001) }, "give-back #{number}, just before #{wait} s"
      refute at(1000 + wait) { give_back.waits?(1001) }, "give-back #{number}, after #{wait} s"
      assert_equal number == 5, at(1_000_000) { give_back.waits?(999) }, "give-back #{number}, without a success"
    end
  end

  def test_note_survives_long_and_invalid_errors
    earlier = "KeyError: \xFF#{"€" * 2000}"
    error = GiveBack.new(earlier).next_error("database", "\xFF#{"😀" * 200}".b)
    stored = GiveBack.new(Qserver::Protocol.reason(error))

    assert_equal ["database", 10], [stored.store, stored.next_delay]
    assert_match(/\AKeyError: \uFFFD€+\z/, stored.earlier_error)
    assert_includes error, "waiting for database: \uFFFD#{"😀" * 169}...\n"
  end
end

# Makes an error of a driver that is not installed. names are those of its class and its ancestors.
def driver_error(*names, code: nil, message: "refused")
  type = names.reverse.reduce(StandardError) { |parent, name| Class.new(parent) { define_singleton_method(:name) { name } } }
  type.define_singleton_method(:to_s) { names.first }
  type.define_method(names.last == "Mysql2::Error" ? :error_number : :error_code) { code }
  type.new(message)
end

class BlameTest < Minitest::Test
  # By error: whether it is a refused write, or nil if it blames no store.
  ERRORS = {
    driver_error("PG::AdminShutdown", "PG::OperatorIntervention") => false,
    driver_error("PG::ReadOnlySqlTransaction") => true,
    driver_error("PG::DiskFull") => true,
    driver_error("PG::TRDeadlockDetected") => nil,
    driver_error("ActiveRecord::ReadOnlyRecord") => nil,
    driver_error("Mysql2::Error::ConnectionError", "Mysql2::Error", code: 2013) => false,
    driver_error("Mysql2::Error", code: 1040) => false,
    driver_error("Mysql2::Error", code: 1290, message: "running with the --super-read-only option") => true,
    driver_error("Mysql2::Error", code: 1290, message: "running with the --secure-file-priv option") => nil,
    driver_error("Mysql2::Error", code: 1062) => nil,
    driver_error("Mysql2::Error::TimeoutError", "Mysql2::Error") => false,
    driver_error("Mysql2::Error::TimeoutError", "Mysql2::Error", code: 1205) => nil,
    driver_error("Trilogy::ProtocolError", "Trilogy::Error", code: 1792) => true,
    driver_error("Trilogy::TimeoutError", "Trilogy::ConnectionError", "Trilogy::Error", code: 1205) => nil,
    driver_error("Payment::Error", code: 1290, message: "READONLY account") => nil,
    Errno::ECONNREFUSED.new => nil
  }.freeze

  def test_errors_of_the_drivers
    ERRORS.each do |cause, writes|
      error = assert_raises(KeyError) { raise KeyError, cause: cause }
      notes = Qserver.const_get(:Blame).all(error).map { GiveBack.new(GiveBack.new(nil).next_error(_1.word, _1.summary)) }
      assert_equal [*writes], notes.map(&:writes?), "#{cause.class} #{cause.try(:error_number)}"
    end
  end

  def test_summary_of_a_full_disk
    assert_equal "read-only: PG::DiskFull: refused", Qserver.const_get(:Blame).of(driver_error("PG::DiskFull")).summary
  end
end

class CheckAmongComputingJobsTest < Minitest::Test
  StoreWatch = Qserver.const_get(:StoreWatch)

  def limit(seconds) = StoreWatch.send(:remove_const, :TIMEOUT).tap { StoreWatch.const_set(:TIMEOUT, seconds) }
  def ask(&check) = StoreWatch.allocate.send(:ask, &check)

  # Each step gives up the global VM lock, as a driver does for each request.
  def converse(steps) = (sleep(0.001) && converse(steps - 1) if steps.positive?)

  def setup
    @limit = limit(1)
    @job = Thread.new { loop { nil } }
  end

  def teardown
    @job.kill
    limit(@limit)
  end

  def test_store_that_answers = assert_nil(ask { converse(30) })
  def test_store_that_hangs = assert_match(/no answer/, ask { converse(2) || sleep })
  def test_driver_that_polls_without_end = assert_match(/no answer/, ask { loop { converse(2) } })
end

class StoreWatchTest < Minitest::Test
  LOST = driver_error("PG::ConnectionBad")

  class Database
    attr_accessor :reason, :checks

    def name = "the database"
    def drop_idle_connections = nil
    def refusal(_writes) = reason.tap { self.checks += 1 }
  end

  class Hint
    attr_reader :word

    def announce(word) = @word = word
    def withdraw = @word = nil
  end

  def run = Qserver::Backoff.stub(:now, -> { @now }) { Time.stub(:now, -> { Time.at(1_000_000 + @now) }) { super } }

  def setup
    @now = 0.0
    @log = []
    @hint = Hint.new
    @database = Database.new
    @database.checks = 0
    @database.reason = "connection refused"
    @errors = {} # by job, as the server keeps them
    start_process
  end

  def teardown = @watch.close

  def start_process
    @watch&.close
    @watch = Qserver.const_get(:DatabaseStore).stub(:configured, @database) do
      Qserver.const_get(:StoreWatch).new(@hint) { |line| @log << line }
    end
    @watch.define_singleton_method(:rand) { |_| 0.01 } # the seconds between probes
  end

  def await = Timeout.timeout(120) { sleep 0.01 until yield }
  def await_verdicts = await { @watch.instance_variable_get(:@outages).empty? }

  # Runs a job that fails. Returns its delay, or nil if it uses an attempt.
  def fail_job(id)
    @now += 0.001
    give_back = GiveBack.new(@errors.delete(id))
    blame = @watch.outage(LOST, @now)
    return unless blame && give_back.next_delay

    @errors[id] = give_back.next_error(blame.word, blame.summary)
    give_back.next_delay
  end

  def pass_over?(id) = @watch.pass_over?(GiveBack.new(@errors[id]))

  # Delivers a failing job until it uses an attempt, or the time is over. It yields before each delivery, and returns
  # the times of the runs.
  def deliver_for(seconds)
    runs = []
    while @now < seconds
      yield if block_given?
      next @now += GiveBack.new(@errors[1]).delay if pass_over?(1)

      runs << @now.round
      delay = fail_job(1) or break
      @now += delay
    end
    runs
  end

  # Returns the seconds that the pause has lasted.
  def sit_out_pause
    began = @now
    @now += 0.25 while @watch.paused?
    (@now - began).round
  end

  def test_pause_doubles_up_to_a_minute_and_a_success_resets_it
    assert_equal [1, 2, 4, 8, 16, 32, 60, 60], Array.new(8) { |id| fail_job(id) && sit_out_pause }

    @watch.succeeded
    assert_equal [1, 2], Array.new(2) { fail_job(1) && sit_out_pause }
  end

  def test_jobs_that_were_running_do_not_lengthen_the_pause
    fail_job(1)
    assert @watch.outage(LOST, 0)
    assert_equal 1, sit_out_pause

    assert @watch.outage(LOST, 0)
    assert_equal 1, sit_out_pause
  end

  def test_half_a_day_without_a_success_costs_no_attempt
    assert_equal [0, 60, 300, 1260, 5100], deliver_for(43_200)
    assert_operator @log.size, :<=, (@now / 60) + 1
  end

  def test_five_hours_among_successes_cost_no_attempt
    assert_equal [0, 60, 300, 1260, 5100, 23_100], deliver_for(43_200) { @watch.succeeded }
    assert_empty @errors
  end

  def test_process_for_each_delivery_repeats_no_more
    assert_equal [0, 60], deliver_for(150) { start_process }
  end

  def test_job_is_ready_soon_after_a_recovery_among_successes
    deliver_for(6000) { @watch.succeeded }
    assert pass_over?(1)

    @database.reason = nil
    await_verdicts
    refute pass_over?(1)
    assert_equal 25, GiveBack.new(@errors[1]).delay
    assert_nil fail_job(2), "an ordinary failure after the recovery"
  end

  def test_passing_over_does_not_pause_and_keeps_the_verdict_without_further_checks
    fail_job(1)
    start_process
    checked_by = []
    @watch.define_singleton_method(:ask) { |&check| (checked_by << Thread.current) && super(&check) }
    5000.times do
      @now += 0.01
      assert pass_over?(1)
    end

    refute_predicate @watch, :paused?
    await { @hint.word == "database" }
    assert_equal 1, checked_by.count(Thread.current)
    assert_match(/connection refused\), so the jobs that need it wait until it does/, @log.last)
  end

  def test_passing_over_logs_the_current_reason_once_a_minute
    fail_job(1)
    start_process
    @log.clear
    assert pass_over?(1)

    @database.reason = "it is read-only"
    checks = @database.checks
    await { @database.checks >= checks + 2 }
    @errors[1] = @errors[1].sub("give-back 1", "give-back 4")
    14.times { (@now += 5) && pass_over?(1) }
    assert_equal ["connection refused", "it is read-only"], @log.map { _1[/\((.*)\), so the jobs that need it wait/, 1] }
  end

  def test_waiting_jobs_make_one_check_a_second_after_the_recovery
    fail_job(1)
    @database.reason = nil
    await_verdicts
    @database.checks = 0
    300.times do
      @now += 0.009
      refute pass_over?(1)
    end
    assert_equal 3, @database.checks
  end

  def test_job_waits_only_for_its_own_store
    fail_job(1)
    @errors[2] = @errors[1].sub("database", "search")
    assert pass_over?(1)
    refute pass_over?(2)
  end

  def test_job_that_fails_just_before_the_worker_notices_the_recovery
    @watch.define_singleton_method(:rand) { |_| 600 }
    fail_job(1) && sit_out_pause
    @database.reason = nil
    assert_equal 5, fail_job(2)
  end

  def test_own_failure_during_a_pause_is_no_outage
    fail_job(1)
    assert_predicate @watch, :paused?
    assert_nil @watch.outage(IOError.new, 0)
  end

  def test_recovery_ends_the_pause_and_excuses_only_jobs_that_began_before_it
    fail_job(1)
    trial_began = @now
    await { @hint.word == "database" }

    @database.reason = nil
    await { !@watch.paused? }
    assert_nil @hint.word
    assert @watch.outage(LOST, trial_began - 0.0001)
    assert_nil fail_job(2)
    assert_equal ["the database does not accept writes (connection refused), so the worker pauses between jobs until it does",
                  "the database accepts writes again"], @log
  end

  def test_success_withdraws_the_hint_and_an_idle_verdict_lapses
    fail_job(1)
    await { @hint.word }
    @watch.succeeded
    await { @hint.word.nil? }

    @now += 62
    await_verdicts
    @database.reason = nil
    assert_nil fail_job(2)
  end

  def test_hint_tolerates_a_server_that_hangs_up
    server = TCPServer.new("127.0.0.1", 0)
    closer = Thread.new { server.accept.close }
    url = Qserver::URL.from("qserver://127.0.0.1:#{server.addr[1]}")
    hint = Qserver.const_get(:WaitingHint).new(url, "web-1:42", Qserver::QueueSelection.new("mail"))
    assert_nil hint.announce("database")
  ensure
    closer.kill
    server.close
  end
end
