# The files and declarations of Solid Queue and Sidekiq, without those gems.
require_relative "files_case"

class WorkerConfigTest < FilesCase
  def read(file, text) = write(file, text) && Qserver::WorkerConfig.load(&log)
  def worker(queues, threads, processes = 1, weights: nil) = { queues: queues, weights: weights, threads: threads, processes: processes }

  def test_aliases_erb_and_unnecessary_keys
    ENV["JOB_CONCURRENCY"] = "4"
    text = <<~YAML
      base: &base
        dispatchers: [{ polling_interval: 2, batch_size: 100 }]
        scheduler: { dynamic_tasks_enabled: false }
        workers:
          - queues: "*"
            threads: 2
            processes: <%= ENV.fetch("JOB_CONCURRENCY") %>
            polling_interval: 0.5
      development: { workers: [{ queues: other }] }
      production:
        <<: *base
    YAML
    [text, "\uFEFF#{text.gsub("\n", "\r\n")}", "\uFEFF#{text}".encode("UTF-16LE")].each do |saved|
      assert_equal [worker(["*"], 2, 4)], read("queue.yml", saved).workers
    end
    assert_empty @lines
  end

  def test_spellings_of_queues
    config = read("queue.yml", <<~YAML)
      workers:
        - queues: [urgent, "mail*", low, 2024, "*_old"]
        - { queues: "a, b", threads: "7" }
        - { queues: [first, "*"] }
        - { queues: disabled, processes: 0 }
        - threads: 1
    YAML
    assert_equal [worker(%w[urgent mail* low 2024], 3), worker(%w[a b], 7), worker(["*"], 3), worker(["*"], 1)], config.workers
    assert_equal ["config/queue.yml: queues: *_old is ignored, because * is supported only at the end"], @lines
  end

  def test_unsupported_keys_are_named
    read("queue.yml", "{ workers: [{ thread: 9 }], dispatchers: [{ recurring_tasks: {} }], scheduler: { dynamic_tasks_enabled: true }, x: 1 }")
    assert_equal(%w[dynamic_tasks_enabled recurring_tasks thread x], @lines.map { |line| line[/the key (\w+) is not supported/, 1] }.sort)
  end

  def test_environment_without_a_section
    assert_equal [worker(["*"], 3)], read("queue.yml", "development: { workers: [{ queues: other }] }").workers
    assert_match(/no workers for the environment production/, @lines.join)
  end

  def test_invalid_files
    {
      "workers:\n  - queues: *\n" => "put * in quotes",
      "workers:\n  queues: mail" => "workers: expected a list",
      "workers: [{ threads: many }]" => 'threads: expected an integer of at least 1, not "many"',
      "workers: [{ queues: [[mail, 2]] }]" => "queues: expected a name",
      "dispatchers: []" => "expected at least one worker process",
      "workers: <%= missing %>" => "its ERB failed: NameError",
      "production: *missing" => "invalid YAML",
      "workers:\n  - queues:\u00a0mail" => "line 2: expected ordinary spaces",
      "workers:\n\u00a0 - queues: mail" => "line 2: expected ordinary spaces"
    }.each { |text, problem| assert_refused(problem) { read("queue.yml", text) } }
  end

  def test_choice_of_file
    assert_refused("expected queues on the command line") { Qserver::WorkerConfig.load }
    write("queue.yml", "workers: [{ queues: solid }]")
    assert_refused("choose one with --file") { read("sidekiq.yml", "") }
    write("other.yml", "queues: [side]")
    assert_equal [worker(["side"], 5)], Qserver::WorkerConfig.load("#{Rails.root}/config/other.yml").workers
    ENV["SOLID_QUEUE_CONFIG"] = "config/missing.yml"
    assert_refused("config/missing.yml: cannot read it") { Qserver::WorkerConfig.load }
  end

  def test_defaults_of_solid_queue
    write("recurring.yml", "")
    assert_equal [worker(["*"], 3)], Qserver::WorkerConfig.load(&log).workers
    assert_match(/reads every queue/, @lines.join)
    assert_equal [worker(["default"], 2)], read("sidekiq.yml", "concurrency: 2").workers
  end

  def test_schedules_of_other_gems_are_named
    start = -> { capture_io { ActiveSupport.run_load_hooks(:qserver_worker) }.last }
    assert_empty start.call
    %w[schedule.yml schedule.yaml sidekiq_scheduler.yml].each do |file|
      write(file, "tick: { cron: '* * * * *', class: ReportJob }")
      assert_match(%r{config/#{file}.*move them to config/recurring.yml}, start.call)
    end
  end

  def test_sidekiq_weights_sections_and_capsules
    config = read("sidekiq.yml", <<~YAML)
      :verbose: false
      :concurrency: 2
      :timeout: 8
      :max_retries: 3
      :queues: [[critical, 3], "default,2", low]
      :capsules:
        :serial: { concurrency: 1, queues: [ledger, audit] }
      review: { concurrency: 4 }
      production:
        concurrency: 10
    YAML
    weights = { "critical" => 3, "default" => 2, "low" => 1 }
    assert_equal [[worker(weights.keys, 10, weights: weights), worker(%w[ledger audit], 1)], 8], [config.workers, config.shutdown_timeout]
    assert_equal ["config/sidekiq.yml: the key max_retries is not supported, and has no effect"], @lines
  end

  def test_sidekiq_defaults
    ENV["RAILS_MAX_THREADS"] = "7"
    config = read("sidekiq.yml", "")
    assert_equal [[worker(["default"], 7)], 25], [config.workers, config.shutdown_timeout]
  end
end

class LimitedRetriesJob < ActiveJob::Base
  sidekiq_options retry: 2, backtrace: true
  sidekiq_retry_in { 10 }

  def perform = (ReportJob.runs << self.class) && raise("broken")
end

class NoRetriesJob < LimitedRetriesJob
  sidekiq_options "retry" => false
end

class StoppingJob < LimitedRetriesJob
  before_perform { ActiveJob::QueueAdapters::QserverAdapter.worker.stop }
end

class HangingJob < NoRetriesJob
  def perform = sleep
end

class DeclarationsTest < FilesCase
  def enqueue_priorities = [10, nil, 0, -5].each { |priority| ReportJob.set(queue: queue, priority: priority).perform_later(priority) }

  def test_sidekiq_options_without_the_gem
    refute defined?(Sidekiq)
    [LimitedRetriesJob, NoRetriesJob].each { |type| type.set(queue: queue).perform_later }
    work { counts == { dead: 2 } }
    assert_equal({ LimitedRetriesJob => 3, NoRetriesJob => 1 }, ReportJob.runs.tally)
    assert_includes messages("dead").first["error"], "RuntimeError: broken"
    assert_equal 1, @log.string.scan("LimitedRetriesJob: sidekiq_options backtrace and sidekiq_retry_in: no effect").size
  end

  def test_first_of_sidekiqs_retries_outlasts_an_outage_of_ten_seconds
    started = Time.now
    id = StoppingJob.set(queue: queue).perform_later.provider_job_id
    work(backoff: nil) { failed_attempts == 1 }
    job = client.find_job(id, queue: queue)
    due = job.state == :delayed ? job.due_at : Time.now
    assert_operator due - started, :>, 10
  end

  def test_retry_limit_applies_if_the_arguments_are_gone
    client.enqueue(queue, JSON.generate(LimitedRetriesJob.new.serialize.merge("arguments" => [{ "_aj_serialized" => "Gone" }])))
    work { counts == { dead: 1 } || failed_attempts > 3 }
    assert_equal [{ dead: 1 }, 3], [counts, failed_attempts]
    assert_includes messages("dead").first["error"], "ActiveJob::DeserializationError"
  end

  def test_retry_limit_applies_after_a_timeout
    HangingJob.set(queue: queue).perform_later
    work(timeout: 0.05) { failed_attempts.positive? }
    assert_equal [{ dead: 1 }, 1], [counts, failed_attempts]
  end

  def test_unreadable_arguments_do_not_drop_a_limit_silently
    data = SingleJob.new.set(queue: queue).serialize.merge("arguments" => [{ "_aj_serialized" => "Gone" }])
    ActiveJob::Base.queue_adapter.import(data, id: 1)
    assert_match(/#{data["job_id"]} has no group or concurrency limit: .*Gone/, @log.string)
  end

  def test_default_priority_order_warns_once
    enqueue_priorities
    assert_equal [0, -5, 10, nil], take_arguments
    assert_equal 1, @log.string.scan("overtakes jobs without a priority").size
  end

  def test_chosen_priority_orders
    { solid_queue: [-5, nil, 0, 10], qserver: [0, -5, 10, nil] }.each do |order, want|
      CONFIG.priority_order = order
      enqueue_priorities
      assert_equal want, take_arguments
    end
    refute_includes @log.string, "overtakes"
    CONFIG.priority_order = :solid
    assert_refused("expected :qserver or :solid_queue") { enqueue_priorities }
  end
end
