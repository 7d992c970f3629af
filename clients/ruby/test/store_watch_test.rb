# The rule for outages, with a fake clock and a fake database. outage_test.rb has the worker and the stores.
require_relative "test_helper"
require "active_support"
require "active_support/core_ext/object/try"
require "minitest/mock"
require "qserver/store_watch"
require "qserver/queue_selection"
require "qserver/url"
require "qserver/waiting_hint"

# An application that lacks the gem redis-client may use its name.
module RedisClient; end

class StoreWatchTest < Minitest::Test
  class Database
    attr_accessor :reason, :checks

    def name = "the database"
    def word = "database"
    def in_use?(causes = nil) = !causes.nil? # never for the check in the background
    def offer_connection(_causes) = false
    def drop_idle_connections = nil
    def refusal = reason.tap { self.checks += 1 }
  end

  class Hint
    attr_reader :word

    def announce(word) = @word = word
    def withdraw = @word = nil
  end

  def run = Qserver::Backoff.stub(:now, -> { @now }) { super }

  def setup
    @now = 0.0
    @log = []
    @hint = Hint.new
    @database = Database.new
    @database.checks = 0
    @database.reason = "connection refused"
    @watch = Qserver.const_get(:DatabaseStore).stub(:configured, @database) do
      Qserver.const_get(:StoreWatch).new(@hint) { |line| @log << line }
    end
  end

  def teardown = @watch.close

  def await = Timeout.timeout(120) { sleep 0.01 until yield }

  # Runs a job that fails. Returns its delay, or nil if it uses an attempt.
  def fail_job(id, error = IOError.new)
    @now += 0.001
    @watch.excuse(id) if @watch.outage?(error, @now)
  end

  # Returns the seconds that the pause has lasted.
  def sit_out_pause
    began = @now
    @now += 0.25 while @watch.paused?
    (@now - began).round
  end

  def test_pause_doubles_up_to_a_minute_and_a_success_resets_it
    assert_equal [1, 2, 4, 8, 16, 32, 60, 60], Array.new(8) { fail_job(1) && sit_out_pause }

    @watch.succeeded
    assert_equal [1, 2], Array.new(2) { fail_job(1) && sit_out_pause }
  end

  def test_jobs_that_were_running_do_not_lengthen_the_pause
    fail_job(1)
    assert @watch.outage?(IOError.new, 0)
    assert_equal 1, sit_out_pause

    assert @watch.outage?(IOError.new, 0)
    assert_equal 1, sit_out_pause
  end

  def test_hours_without_a_success_cost_three_jobs_no_attempt
    delays = []
    while @now < 10_000
      delays << fail_job(delays.size % 3)
      sit_out_pause
    end
    assert_equal [4], delays.uniq
    assert_operator @log.size, :<=, (@now / 60) + 1
  end

  def test_ten_minutes_in_which_half_the_jobs_succeed_cost_no_attempt
    while @now < 600
      delay = fail_job(1)
      refute_nil delay, "the job used an attempt after #{@now} s"
      @watch.succeeded
      @now += delay
    end
  end

  def test_only_failures_among_successes_count
    delays = Array.new(7) do
      pair = [fail_job(1), fail_job(1)]
      @watch.succeeded
      pair
    end
    assert_equal [[4, 4], [20, 20], [100, 100], [500, 500], [2500, 2500], [nil, 2500], [nil, 2500]], delays
  end

  def test_job_that_was_given_back_is_passed_over_once_after_each_pause
    2.times do
      fail_job(1) && sit_out_pause
      assert @watch.pass_over(1)
      refute @watch.pass_over(1)
      refute @watch.pass_over(2)
    end

    fail_job(2) && sit_out_pause
    @watch.succeeded
    refute @watch.pass_over(1)
    assert_equal 20, fail_job(1)
  end

  def test_oldest_jobs_are_forgotten_first
    10_001.times { |id| @watch.excuse(id) }
    @watch.succeeded
    assert_equal [20, 4], [@watch.excuse(1), @watch.excuse(0)]
  end

  def test_ordinary_failures_make_one_check_a_second
    @database.reason = nil
    300.times do |id|
      @now += 0.009
      assert_nil fail_job(id)
    end
    assert_includes 3..4, @database.checks
  end

  def test_recent_check_does_not_hide_an_outage_from_a_new_kind_of_error
    error = Class.new(StandardError) { def error_number = message.to_i }
    error.define_singleton_method(:name) { "Mysql2::Error" }
    @database.reason = nil
    assert_nil fail_job(1, error.new("1062"))

    @database.reason = "it is read-only"
    assert_equal 4, fail_job(2, error.new("1290"))
  end

  def test_recovery_ends_the_pause_and_excuses_only_jobs_that_began_before_it
    fail_job(1)
    trial_began = @now
    await { @hint.word == "database" }

    @database.reason = nil
    await { !@watch.paused? }
    assert_nil @hint.word
    assert @watch.outage?(IOError.new, trial_began - 0.0001)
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
    @watch.instance_variable_get(:@waiter).join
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
