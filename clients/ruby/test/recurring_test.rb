# The tasks of config/recurring.yml.
require_relative "files_case"
require "qserver/supervisor"

class ScheduleTest < FilesCase
  def line(text) = Qserver::Schedule.line(text, zone: "Asia/Tokyo")

  def test_the_server_agrees_with_fugit
    ["every day at 3am", "every hour at minute 12", "every 5 minutes", "at 5am every day", "every monday at 9am America/New_York",
     "every minute", "every hour", "every 60 seconds", "every 7 minutes", "every 2 days", "every 8 hours at minute 16", "every day at 12am",
     "every day at 6am UTC", "every weekday at 8:30", "every day at 9am and 5pm", "every month on the 1st at noon", "@daily", "@weekly",
     "0 0 3 * * *", "0 */10 * * * *", "1-59/5 * * * *", "0-58 1-23 * * *", "0 23 L * * America/New_York", "0 4 1,-3 * *", "0 9 * * mon#2",
     "0 9 * * fri#last,sun", "0 9 */2 * mon", "0 22-2 * nov-feb fri-mon", "0 4 1 1,4,7,10 *", "0 9 * * * +09:00",
     "0 9 * * 7 -05:00"].each do |text|
      cron = Fugit.parse(text)
      cron = Fugit.parse("#{cron.to_cron_s} Asia/Tokyo") unless cron.zone
      before = Time.now
      compared = api("PUT", "cron/compared", { queue: queue, line: line(text), body: "" })
      coming = compared.fetch("coming").first(5).map { |time| Time.iso8601(time) }
      assert_includes cron.next_time(before - 1).to_t..cron.next_time(Time.now).to_t, coming.first, text
      assert_equal coming[0..-2].map { |time| cron.next_time(time).to_t }, coming.drop(1), text
      api("DELETE", "cron/compared")
    end
  end

  def test_seconds
    assert_equal(["every 1s", "every 30s", "every 15s"], ["every second", "every 30 seconds", "*/15 * * * * *"].map { |text| line(text) })
  end

  def test_missing_dependency_of_fugit_is_named
    Fugit.stub(:parse, ->(*) { require "missing_dependency" }) { assert_refused("missing_dependency") { line("@daily") } }
  end

  def test_what_the_server_cannot_express
    {
      "30 0 3 * * *" => "seconds only as an even interval", "every 45 seconds" => "seconds only as an even interval",
      "*/10 * 9-17 * * *" => "seconds only as an even interval", "0 9 * * sun%2" => "cannot count weeks",
      "0 9 * * fri#-2" => "cannot count weeks", "0 9 * * * +05:30" => "expected a time zone",
      "every day at 9:15 and 18:30" => "use a task for each", "5m" => "expected a recurring schedule", "" => "expected a recurring schedule"
    }.each { |text, problem| assert_refused(problem) { line(text) } }
    assert_raises(ArgumentError) { line("0 9 1-7 * mon&") } # older versions of Fugit reject it themselves
  end
end

# Part of a backlog. Its action stands for what happens during a slow job.
class BacklogJob < ActiveJob::Base
  cattr_accessor :action

  def perform = action.call
end

class GroupedBacklogJob < BacklogJob
  def qserver_group = "tenant"
end

class TenantReportJob < ReportJob
  def qserver_group = arguments.first
end

class SerialJob < ReportJob
  limits_concurrency key: :all
end

class TracedJob < ReportJob
  %w[sentry/rails/railtie.rb new_relic/agent/instrumentation/active_job.rb].each do |file|
    class_eval("around_enqueue { |_, block| block.call }", "/gems/lib/#{file}")
  end
end

class NotedJob < ActiveJob::Base
  def perform(path) = File.write(path, "")
end

class FailingReportJob < ReportJob
  retry_on KeyError, wait: 0, attempts: 2
  sidekiq_options retry: 2

  def perform(error)
    super
    raise error.constantize
  end
end

class RecurringTest < FilesCase
  CLEANUP = { command: "SolidQueue::Job.clear_finished_in_batches(sleep_between_batches: 0.3)", schedule: "every hour" }.freeze

  def teardown
    stored.each_key { |name| api("DELETE", "cron/#{ERB::Util.url_encode(name)}") }
    super
  end

  def stored = api("GET", "cron").fetch("schedules").to_h { |job| [job["name"], job] }
  def task(**keys) = { class: "ReportJob", queue: queue, schedule: "0 0 29 2 *", **keys }
  def define(**tasks) = write("recurring.yml", JSON.generate({ production: tasks }))
  def update(**tasks) = define(**tasks) && Qserver::Recurring.new(&log).update
  def start = Qserver::Recurring.prepare(queues: ["*"], &log).start
  def trigger(*keys) = keys.each { |key| api("POST", "cron/shop:production:#{key}/run") }

  # A port that is bound, so that no other program takes it, but refuses connections.
  def unused_address = (@unused ||= Socket.new(:INET, :STREAM).tap { _1.bind(Addrinfo.tcp("127.0.0.1", 0)) }).local_address.inspect_sockaddr

  # Starts a server with TLS and users, and returns its URL and HTTP address.
  def secure_server
    cert, key, users = %w[cert key users].map { |file| "#{SCRATCH}/#{file}" }
    system(*%W[openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test
               -addext subjectAltName=IP:127.0.0.1,DNS:queue.test -out #{cert} -keyout #{key}], err: File::NULL, exception: true)
    { "ann" => "all=*", "bob" => "put,take,see=* manage=open" }.each do |user, rights|
      IO.popen([TestServer::PROGRAM, "passwd", "-rights", rights, users, user], "w", %i[out err] => File::NULL) { _1.puts("s3cret") }
    end
    server = TestServer.new(*%W[-auth-file #{users} -tls-cert #{cert} -tls-key #{key} -tls-ports both -admin-hosts queue.test])
    ["#{server.url.sub("//", "//ann:s3cret@")}&ca=#{cert}", server.http]
  end

  def test_each_run_is_a_new_job
    update(report: task(args: [7, { format: "short" }], priority: 2000), named: task(args: "one", kwargs: { format: "long" }))
    trigger(:report, :report, :named)
    due = messages("ready").map { |message| Time.iso8601(message["enqueued"]) }
    work { ReportJob.runs.size == 3 }
    assert_equal([["one", "long", nil], [7, "short", 2000], [7, "short", 2000]], ReportJob.runs.map { _1.values_at(:first, :format, :priority) })
    assert_equal 3, ReportJob.runs.map { |run| run[:id] }.uniq.size
    assert_equal due.sort, ReportJob.runs.map { |run| run[:at] }.sort
  end

  def test_callbacks_and_limits_apply
    update(aborted: task(class: "CheckedJob", args: "aborted"), single: task(class: "SingleJob", args: "single"))
    SingleJob.set(queue: queue).perform_later
    running = client.reserve(queue, lease: 600)
    trigger(:aborted, :single)
    work { counts == { reserved: 1 } && @log.string.scan("Performed Qserver::RecurringJob").size == 2 }
    assert_empty ReportJob.runs
    client.ack(running)
    trigger(:single)
    work { counts.empty? }
    assert_equal(["single"], ReportJob.runs.map { |run| run[:first] })
  end

  def test_only_the_latest_run
    CONFIG.recurring_runs = :latest
    update("piled up": task(args: "class"), piled_code: task(class: nil, command: "ReportJob.perform_now('command')"))
    [10, 1, 2].each do |due|
      due.times { trigger("piled%2520up", :piled_code) }
      work(concurrency: 3) { counts.empty? }
      assert_equal %w[class command], ReportJob.runs.slice!(0..).map { |run| run[:first] }.sort
    end
    assert_equal 10, @log.string.scan("skipped a run of the task piled up").size
  end

  def test_run_that_was_given_back_has_not_failed
    CONFIG.recurring_runs = :latest
    update(given_back: task)
    trigger(:given_back)
    note = "waiting for database: refused\ngive-back 1 at 1"
    client.send(:requeue_with_error, client.reserve(queue), note, 0.001)
    await("its return") { counts == { ready: 1 } }
    trigger(:given_back)
    work { counts.empty? }
    assert_equal 1, ReportJob.runs.size
  end

  def first_arguments = ReportJob.runs.map { |run| run[:first] }

  # The task comes due five times during each job of another queue, whose backlog lasts until the task has run, or for 40 jobs.
  def assert_runs_despite_another_backlog(queues, **keys)
    update(name => task(args: "task", **keys))
    remaining = 40
    BacklogJob.action = lambda do
      next if first_arguments.uniq.size == 2 || (remaining -= 1).zero?

      5.times { trigger(name) }
      BacklogJob.set(queue: "#{queue}_busy").perform_later
    end
    10.times { trigger(name) }
    BacklogJob.set(queue: "#{queue}_busy").perform_later
    ReportJob.set(queue: queue).perform_later("ordinary")
    work(queues) { first_arguments.uniq.size == 2 }
    assert_predicate remaining, :positive?, "the jobs ran only after the backlog"
  end

  def equal_weights = Qserver::QueueSelection.new([queue, "#{queue}_busy"], weights: { queue => 1 })

  def test_all_runs_beside_a_backlog = assert_runs_despite_another_backlog(equal_weights)
  def test_discarding_task_beside_a_backlog = assert_runs_despite_another_backlog(equal_weights, class: "SingleJob")

  def test_latest_run_beside_a_backlog
    CONFIG.recurring_runs = :latest
    assert_runs_despite_another_backlog(equal_weights)
  end

  def test_trigger_keeps_its_turn_in_a_wildcard_but_not_against_a_strict_order
    url = client.url.with(prefix: "turns.")
    %w[a b c urgent].each { |name| client.enqueue("turns.#{name}", "job") }
    queues = Qserver::QueueSelection.new(%w[urgent *])
    queues.lists(url, &log)
    20.times { assert_equal %w[urgent b], queues.known_lists(url, favor: "b").first.take(2) }
  ensure
    queues&.close
  end

  def test_runs_behind_a_backlog_in_their_own_queue
    update(behind: task(args: "task"))
    BacklogJob.action = lambda do
      ReportJob.set(queue: queue).perform_later("other")
      trigger(:behind)
    end
    { all: %w[other task other task other task], latest: %w[other other other task] }.each do |mode, expected|
      CONFIG.recurring_runs = mode
      ReportJob.runs.clear
      3.times { BacklogJob.set(queue: queue).perform_later }
      work { counts.empty? }
      assert_equal expected, first_arguments
    end
    assert_equal 2, @log.string.scan("skipped a run of the task behind").size
  end

  def test_latest_run_behind_a_concurrency_limit
    CONFIG.recurring_runs = :latest
    update(serial: task(class: "SerialJob"))
    SerialJob.set(queue: queue).perform_later
    client.reserve(queue, lease: 600)
    work do
      (1..3).each do |count|
        trigger(:serial)
        await("the trigger") { @log.string.scan("Performed Qserver::RecurringJob").size == count }
      end
    end
    assert_equal({ ready: 1, reserved: 1 }, counts)
  end

  # Performs a trigger of the task, but not the job that it enqueues.
  def enqueue_run(key) = Qserver::RecurringJob.new(key.to_s).tap { |trigger| trigger.job_id = key.to_s }.perform_now

  def test_latest_run_leaves_retries_alone
    CONFIG.recurring_runs = :latest
    update(failing: task)
    enqueue_run(:failing)
    (1..6).each do |failures|
      running = client.reserve(queue, lease: 600)
      enqueue_run(:failing)
      client.fail(running, "IOError", backoff: 3600)
      assert_equal({ ready: 1, delayed: failures }, counts)
    end
  end

  def test_latest_run_that_keeps_failing_becomes_a_dead_letter
    CONFIG.recurring_runs = :latest
    configure(max_deliveries: 3)
    update(doomed: task)
    3.times do
      enqueue_run(:doomed)
      client.fail(client.reserve(queue, lease: 600), "IOError", backoff: 0.001)
      await("the backoff") { !counts.key?(:delayed) }
    end
    assert_equal({ dead: 1 }, counts)
  end

  # The task comes due twice during each job of a backlog in its own queue, which lasts until the expected jobs have run, or for 100 jobs.
  def assert_runs_despite_own_backlog(backlog, expected, mode, **keys)
    CONFIG.recurring_runs = mode
    update(name => task(args: "task", **keys))
    remaining = 100
    BacklogJob.action = lambda do
      next if (expected - first_arguments).empty? || (remaining -= 1) <= 0

      2.times { trigger(name) }
      backlog.perform_later
    end
    2.times { backlog.perform_later }
    3.times { trigger(name) }
    ReportJob.set(queue: queue).perform_later("ordinary")
    work { counts.empty? }
    assert_predicate remaining, :positive?, "the jobs ran only after the backlog"
    assert_equal 0, failed_attempts
  end

  def grouped = GroupedBacklogJob.set(queue: queue)
  def urgent = BacklogJob.set(queue: queue, priority: 0)

  def test_all_runs_behind_groups = assert_runs_despite_own_backlog(grouped, %w[task ordinary], :all)
  def test_latest_run_behind_groups = assert_runs_despite_own_backlog(grouped, %w[task ordinary], :latest)
  def test_discarding_task_behind_groups = assert_runs_despite_own_backlog(grouped, %w[task ordinary], :all, class: "SingleJob")
  def test_latest_run_behind_urgent_jobs = assert_runs_despite_own_backlog(urgent, %w[task], :latest, priority: 0)

  def test_discarding_task_behind_urgent_jobs
    assert_runs_despite_own_backlog(urgent, %w[task], :all, class: "SingleJob", priority: 0)
  end

  # The task comes due during each job of a grouped backlog. Returns how many runs started before the last of these.
  def runs_during_backlog(jobs, **keys)
    update(name => task(**keys))
    started = []
    BacklogJob.action = lambda do
      started << ReportJob.runs.size
      trigger(name)
    end
    jobs.times { grouped.perform_later }
    work { counts.empty? }
    started.last
  end

  { no_limit: { group_limit: 1 }, max_reserved: { max_reserved: 1 }, a_rate: { rate: 100 } }.each do |label, settings|
    define_method(:"test_task_keeps_up_with_groups_under_#{label}") do
      configure(**settings)
      assert_equal 12, runs_during_backlog(13)
    end
  end

  def test_task_with_tracing_callbacks_keeps_up
    assert_equal 12, runs_during_backlog(13, class: "TracedJob")
  end

  def test_task_with_enqueue_callbacks_takes_two_turns
    configure(max_reserved: 1)
    assert_equal 6, runs_during_backlog(13, class: "CheckedJob")
  end

  def test_task_with_enqueue_callbacks_waits_only_once
    update(checked: task(class: "CheckedJob", args: "task"))
    ReportJob.set(queue: queue).perform_later("before")
    trigger(:checked)
    ReportJob.set(queue: queue).perform_later("after")
    work { counts.empty? }
    assert_equal %w[before task after], first_arguments
  end

  def test_failing_run_keeps_its_id_and_its_limit_of_attempts
    update(unhandled: task(class: "FailingReportJob", args: "IOError"),
           handled: task(class: "FailingReportJob", args: "KeyError"))
    trigger(:unhandled, :handled)
    work { counts == { dead: 2 } }
    assert_equal({ "IOError" => 3, "KeyError" => 2 }, first_arguments.tally)
    assert_equal 2, ReportJob.runs.map { |run| run[:id] }.uniq.size
  end

  def test_retry_of_a_run_keeps_the_triggers_message
    update(handled: task(class: "FailingReportJob", args: "KeyError"))
    trigger(:handled)
    id = messages("ready").first.fetch("id")
    work { counts == { dead: 1 } }
    assert_equal [2, id], [ReportJob.runs.size, messages("dead").first.fetch("id")]
  end

  def test_later_run_does_not_cancel_a_retry
    CONFIG.recurring_runs = :latest
    update(retried: task)
    trigger(:retried)
    client.fail(client.reserve(queue, lease: 600), "IOError: closed", backoff: 0.001)
    trigger(:retried)
    work { counts.empty? }
    assert_equal 2, ReportJob.runs.size
  end

  def test_only_real_runs_count_as_successes_of_the_class
    CONFIG.recurring_runs = :latest
    update(counted: task)
    3.times { trigger(:counted) }
    work { counts.empty? }
    classes = api("GET", "queues/#{queue}/classes").fetch("classes")
    assert_equal([["ReportJob", 1]], classes.map { |row| row.values_at("class", "succeeded") })
  end

  def test_skipping_ends_when_another_run_comes_due
    skipped = { 1 => 10, 2 => 10, 3 => 11, 4 => 11, 11 => 11 }.select do |id, latest|
      Qserver::Backoff.stub(:now, id * 60.0) do
        Qserver::RecurringBacklog.stub(:last_id, latest) { Qserver::RecurringBacklog.skip?(client.url, name, id) }
      end
    end
    assert_equal [1, 2, 4], skipped.keys
  end

  # Each process sees one run, and a later one comes due meanwhile.
  def test_skipping_ends_although_each_process_is_replaced
    CONFIG.recurring_runs = :latest
    update(name => task(class: "NotedJob", args: "#{SCRATCH}/noted"))
    2.times { trigger(name) }
    trigger_next = -> { trigger(name) }
    supervisor = fork do
      worker = Qserver::ActiveJobWorker.new(queue, logger: ActiveJob::Base.logger)
      worker.define_singleton_method(:skip_trigger) { super().tap { trigger_next.call } }
      $stderr = StringIO.new
      Qserver::Supervisor.new([worker], max_jobs: 1).run
    ensure
      exit!
    end
    await("a run") { File.exist?("#{SCRATCH}/noted") }
  ensure
    Process.kill("TERM", supervisor) && Process.wait(supervisor) if supervisor
  end

  def redrive = api("POST", "queues/#{queue}/actions", { do: "redrive", state: "dead" })

  def test_dead_runs_of_renamed_tasks_keep_their_arguments
    update(direct: task(args: ["direct", { format: "short" }], priority: 7), checked: task(class: "CheckedJob", args: "checked"))
    trigger(:direct, :checked)
    2.times { client.bury(client.reserve(queue, lease: 600), "IOError: closed") }
    update(renamed: task(args: "other"))
    redrive
    work { ReportJob.runs.size == 2 || counts[:delayed] }
    assert_equal([["direct", "short", 7], ["checked", nil, nil]], ReportJob.runs.map { |run| run.values_at(:first, :format, :priority) })
  end

  def test_secret_arguments_are_not_stored
    NotedJob.log_arguments = false
    update(secret: task(class: "NotedJob", args: "hunter2"))
    refute_includes stored.values.first.fetch("body"), "hunter2"
  ensure
    NotedJob.log_arguments = true
  end

  def test_run_that_died_of_a_missing_task_can_be_redriven
    update(waiting: task(args: "kept"))
    trigger(:waiting)
    update
    work { counts == { delayed: 1 } }
    api("POST", "queues/#{queue}/actions", { do: "redrive", state: "delayed" })
    client.bury(await("the retry") { client.reserve(queue, lease: 600) }, "Qserver::RecurringJob::UnknownTaskError: gone")
    redrive
    work { ReportJob.runs.any? || counts[:delayed] }
    assert_equal %w[kept], first_arguments
  end

  def test_trigger_of_an_older_gem_enqueues_its_job_behind_the_backlog
    update(old: task(args: "task"))
    body = JSON.parse(stored.values.first["body"]).except("qserver_class")
    ReportJob.set(queue: queue).perform_later("before")
    client.enqueue(queue, JSON.generate(body), priority: 0)
    work { counts.empty? }
    assert_equal %w[before task], first_arguments
  end

  def test_task_that_a_deploy_has_given_a_callback
    update(changed: task)
    trigger(:changed)
    update(changed: task(class: "CheckedJob", args: "aborted"))
    work { counts.empty? }
    assert_empty ReportJob.runs
  end

  # The task comes due during each job of one group, so the turn after each trigger belongs to the other.
  def test_group_whose_turn_follows_every_trigger
    configure(group_limit: "ordered")
    update(steady: task(args: "task"))
    formats = -> { ReportJob.runs.filter_map { |run| run[:format] } }
    remaining = 60
    BacklogJob.action = lambda do
      next if formats.call.size == 3 || (remaining -= 1).zero?

      trigger(:steady)
      grouped.perform_later
    end
    grouped.perform_later
    %w[a b c].each { |format| TenantReportJob.set(queue: queue).perform_later("small", format: format) }
    work { counts.empty? }
    assert_predicate remaining, :positive?, "the group ran only after the backlog"
    assert_equal %w[a b c], formats.call
    assert_equal 0, failed_attempts
  end

  def test_latest_scheduled_run_survives_a_pause_and_an_update
    CONFIG.recurring_runs = "latest"
    update(frequent: task(schedule: "every second"))
    await("two runs") { counts.fetch(:ready, 0) >= 2 }
    api("POST", "cron/shop:production:frequent/pause")
    update(frequent: task)
    work { counts.empty? }
    assert_equal 1, ReportJob.runs.size
  end

  def test_latest_run_without_the_http_port
    CONFIG.recurring_runs = :latest
    update(unchecked: task(class: "SerialJob"))
    SerialJob.set(queue: queue).perform_later
    client.reserve(queue, lease: 600)
    3.times { trigger(:unchecked) }
    CONFIG.admin = unused_address
    work { @log.string.scan("Performed Qserver::RecurringJob").size == 3 }
    assert_equal({ ready: 1, reserved: 1 }, counts)
    assert_includes @log.string, "so earlier runs may start too"
  end

  def test_runs_of_a_discarding_task_do_not_pile_up
    update(discarding: task(class: "SingleJob"))
    10.times { trigger(:discarding) }
    work { counts.empty? }
    assert_equal 1, ReportJob.runs.size
  end

  def test_invalid_recurring_runs
    CONFIG.recurring_runs = :last
    assert_refused("expected :all or :latest") { update(report: task) }
  end

  def test_command
    update(code: { command: "ReportJob.runs << :ran", schedule: "0 0 29 2 *" })
    refute_includes stored.values.first["body"], "ReportJob"
    trigger(:code)
    work("solid_queue_recurring") { ReportJob.runs == [:ran] }
  end

  # Qserver::Worker must not hide the application's Worker.
  def test_command_runs_as_the_body_of_a_job
    update(code: { command: "logger.info([queue_name, defined?(Worker)]); return; raise # end", queue: queue, schedule: "0 0 29 2 *" })
    trigger(:code)
    work { counts.empty? || failed_attempts.positive? }
    assert_equal 0, failed_attempts
    assert_includes @log.string, [queue, nil].inspect
  end

  def test_task_that_this_worker_lacks_is_retried
    update(added: task)
    trigger(:added)
    update
    work { counts == { delayed: 1 } }
    assert_includes @log.string, "has no task added for production"
  end

  def test_task_of_another_application_does_not_run_ours
    tasks = { report: task, code: { command: "ReportJob.runs << :ran", queue: queue, schedule: "0 0 29 2 *" } }
    configure(max_deliveries: 1)
    Rails.application.class.stub(:module_parent_name, "Blog") do
      update(**tasks)
      Qserver::RecurringTask["code"].job.enqueue
    end
    api("POST", "cron/blog:production:report/run")
    update(**tasks)
    work { counts == { dead: 2 } || ReportJob.runs.any? }
    assert_empty ReportJob.runs
    messages("dead").each { |message| assert_includes message["error"], "belongs to blog:production, not to shop:production" }
  end

  def test_new_prefix_warns_about_the_old_names
    update(report: task, other: task)
    connect(ENV.fetch("QSERVER_URL"), prefix: "eu.")
    update(report: task)
    assert_equal ["shop:production:report"], @lines.join("\n").scan(/(\S+) also exists, without the prefix/).flatten
    assert_equal 3, stored.size
  end

  def test_default_time_zone_and_queue
    update("daily report": { class: "ReportJob", schedule: "every day at 3am" })
    assert_equal ["reports", "0 3 * * * Asia/Tokyo"], stored.fetch("shop:production:daily%20report").values_at("queue", "line")
  end

  def test_only_own_tasks_are_removed
    api("PUT", "cron/shop:production:manual", { queue: queue, line: "0 0 29 2 *", body: "{}" })
    connect(ENV.fetch("QSERVER_URL"), prefix: "eu.")
    update(old: task)
    connect(ENV.fetch("QSERVER_URL"))
    Rails.stub(:env, "staging") { write("recurring.yml", JSON.generate({ old: task })) && Qserver::Recurring.new(&log).update }
    update(old: task, kept: task)
    update(kept: task)
    assert_equal %w[eu.shop:production:old shop:production:kept shop:production:manual shop:staging:old], stored.keys
    assert_equal "eu.#{queue}", stored.values.first["queue"]
  end

  # Starts a worker whose file has these tasks, and is from this day of 2020.
  def start_release(day, **tasks)
    define(**tasks)
    File.utime(Time.now, Time.utc(2020, 1, day), Qserver::RecurringTask.path)
    start.join
    stored.to_h { |name, job| [name.split(":").last, job["line"][/\d+/].to_i] }
  end

  def at_minute(minute) = task(schedule: "#{minute} 0 29 2 *")

  def test_worker_of_an_old_release_leaves_newer_tasks_alone
    old = { changed: at_minute(1), dropped: at_minute(1) }
    new = { added: at_minute(2), changed: at_minute(2) }
    start_release(1, **old)
    assert_equal({ "added" => 2, "changed" => 2 }, start_release(2, **new))
    assert_equal({ "added" => 2, "changed" => 2, "dropped" => 1 }, start_release(1, **old))
    assert_includes @lines.join, "shop:production:added is kept"
    assert_equal({ "added" => 2, "changed" => 2 }, start_release(2, **new))

    @lines.clear
    start_release(3, **new)
    assert_empty @lines

    start_release(1, **old)
    Qserver::Recurring.new(&log).update # a deliberate rollback
    assert_equal %w[shop:production:changed shop:production:dropped], stored.keys
  end

  def test_files_with_one_time_remove_no_task
    start_release(1, added: at_minute(1), changed: at_minute(1))
    assert_equal({ "added" => 1, "changed" => 2 }, start_release(1, changed: at_minute(2)))
  end

  def test_many_workers_start_at_once
    update(old: task, paused: task)
    api("POST", "cron/shop:production:paused/pause")
    define(new: task, paused: task(schedule: "every hour"))
    Array.new(8) { Qserver::Recurring.new(&log) }.map { |recurring| Thread.new { recurring.update } }.each(&:join)
    assert_equal({ "shop:production:new" => false, "shop:production:paused" => true }, stored.transform_values { |job| job["paused"] })
    @lines.clear
    start.join
    assert_empty @lines
  end

  def test_generated_file_needs_no_http_port
    ENV["QSERVER_ADMIN"] = unused_address
    define(clear: CLEANUP)
    start.join
    assert_empty @lines
  end

  def test_warnings
    define(report: task(concurrency: 1), typo: { class: "ReportJob", shedule: "every hour" })
    Qserver::Recurring.prepare(queues: %w[default mail*], &log)
    assert_equal ["config/recurring.yml: report: the key concurrency is not supported, and has no effect",
                  "config/recurring.yml: typo is ignored, because it has no schedule",
                  "recurring tasks use the queue #{queue}, which this worker does not read"], @lines
  end

  def test_invalid_tasks_change_nothing
    update(kept: task)
    error = assert_raises(ArgumentError) do
      update(a: task(class: "GoneJob"), b: task(class: nil), c: task(schedule: "soon"), d: task(priority: "high"),
             e: task(class: nil, command: "SolidQueue::Process.prune"), f: task(queue: "two words"))
    end
    assert_equal(%w[a b c d e f], error.message.lines.map { |line| line[%r{\Aconfig/recurring.yml: (\w): }, 1] })
    assert_equal ["shop:production:kept"], stored.keys
  end

  def test_skipping
    assert_nil Qserver::Recurring.prepare(queues: ["*"], &log)
    define(report: task)
    ENV["SOLID_QUEUE_SKIP_RECURRING"] = "true"
    assert_nil Qserver::Recurring.prepare(queues: ["*"], &log)
  end

  def test_unreachable_port_is_retried
    CONFIG.admin = unused_address
    define(report: task)
    thread = start
    await("the error") { @lines.join.include?("NOT updated (retrying)") }
    CONFIG.admin = "#{unused_address}, http://#{ENV.fetch("TEST_HTTP")}/"
    thread.join
    assert_equal ["shop:production:report"], stored.keys
    assert_equal "the server's recurring jobs are now up to date", @lines.last
  end

  def test_http_port_of_another_server_is_refused
    update(kept: task)
    CONFIG.admin = ENV.fetch("TEST_HTTP")
    other = TestServer.new
    connect(other.url)
    assert_refused("is not the HTTP port of #{other.address}", Qserver::RefusedError) { update(added: task) }
    assert_equal ["shop:production:kept"], stored.keys

    connect(ENV.fetch("QSERVER_URL").sub("//", "//#{unused_address},"))
    update(added: task)
    assert_equal ["shop:production:added"], stored.keys
  end

  def test_only_a_deploy_goes_on_without_the_memcached_port
    CONFIG.admin = ENV.fetch("TEST_HTTP")
    connect(unused_address)
    define(report: task)
    thread = start
    await("the first attempt") { @lines.any? }
    assert_empty stored
    update(report: task)
    assert_match(/cannot verify.*is scheduled/, @lines.join)
  ensure
    thread&.kill&.join
  end

  def test_tls_and_permissions
    url, CONFIG.admin = secure_server
    connect(url, user: "bob", password: "s3cret")
    define(closed: task, open: task(queue: "open"))
    start.join
    assert_match(/open is scheduled.*NOT updated \(fix .*shop:production:closed: .*(maintain|manage)/m, @lines.join)

    connect(url)
    start.join
    connect(url, user: "bob", password: "s3cret")
    @lines.clear
    start.join
    assert_empty @lines

    connect(url, password: "wrong")
    assert_refused("the login is that of the qserver URL", Qserver::AuthenticationError) { update }
    CONFIG.admin = ENV.fetch("TEST_HTTP")
    assert_refused("start QSERVER_ADMIN with http://", Qserver::UnavailableError) { update }
  end

  def test_tls_to_a_name_with_a_trailing_dot
    url, admin = secure_server.map { |address| address.sub("127.0.0.1", "queue.test.") }
    resolve = ->(host, port, *) { [Addrinfo.tcp({ "queue.test." => "127.0.0.1" }.fetch(host), port)] }
    Addrinfo.stub(:getaddrinfo, resolve) do
      secure = Qserver::Client.new(url, admin: admin, retry: 0)
      id = secure.enqueue(queue, "job")
      assert_equal "job", secure.find_job(id, queue: queue).body
    end
  end

  def test_addresses
    ENV.delete("QSERVER_ADMIN")
    servers = ->(url, addresses = nil) { Qserver::Admin.new(Qserver::URL.new(url), addresses).inspect[/ (.*)>/, 1] }
    assert_equal "http://q1:1978,http://[::1]:1978", servers.call("q1,[::1]")
    assert_equal "https://q1:1978", servers.call("qservers://q1")
    assert_equal "http://a,https://b:1978,https://c/qserver", servers.call("q1", "a:80,https://b,https://c/qserver/")
    assert_equal "http://q1:1,http://q1:2,http://q1:3", servers.call("q1:11311", ":1,0.0.0.0:2,[::]:3")
    assert_equal "https://a:1978,https://[::1]:1978", servers.call("q1", "https://a/, [::1], ")
    assert_equal "http://127.0.0.1:1", servers.call("/run/qserver.sock", ":1")
    %w[q1 q1:70000 q1:1/a http:// ftp://q1].each { |address| assert_refused("expected HOST:PORT") { servers.call("q1", address) } }
    assert_refused("set QSERVER_ADMIN") { servers.call("q1:11311") }
    assert_refused("without a login") { servers.call("q1", "http://ann:secret@q1") }

    ENV.update("QSERVER_URL" => "q1,q2", "QSERVER_ADMIN" => "q1:2978", "QSERVER_ADMIN_CA" => "ca.pem")
    assert_equal ["https://q1:2978", "http://other:1978"], %w[q2 other].map(&servers)
  end
end
