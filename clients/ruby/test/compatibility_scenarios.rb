# frozen_string_literal: true

# Each scenario combines features, and lists the jobs that start. solid_queue and sidekiq are the results of Solid Queue 1.5.0 and
# Sidekiq 7.3.2. Where qserver has another result, docs/rails-migration.md or docs/rails.md has the difference.
# A backend supplies start_workers, stop_workers, idle?, make_due for scheduled jobs, and trigger for a recurring task.
module CompatibilityScenarios
  SCENARIOS = {}

  # Its label says what it does.
  class Job < ActiveJob::Base
    class Transient < StandardError; end

    cattr_accessor :started, :gate
    retry_on Transient, wait: 0, attempts: 2

    def perform(label = "none", key = nil, **options)
      started << [label, *options.values].join(":")
      gate.pop if label == "busy"
      raise "broken" if label == "broken"
      raise Transient if label == "hopeless" || (label == "flaky" && executions == 1)

      key
    end
  end

  class Limited < Job
    limits_concurrency key: ->(_, key = nil) { key }, group: "shared"
  end

  class Pair < Job
    limits_concurrency key: ->(*) {}, group: "shared", to: 2
  end

  class Unique < Job
    limits_concurrency key: ->(*) {}, group: "shared", on_conflict: :discard
  end

  class Retried < Job
    sidekiq_options retry: 1, queue: "elsewhere"
  end

  class Heir < Retried
    sidekiq_options backtrace: true
  end

  class NotRetried < Retried
    sidekiq_options retry: false
  end

  def play(scenario)
    Job.started = []
    Job.gate = Queue.new
    @queues = %w[default]
    Rails.application.config.root = Dir.mktmpdir(nil, SCRATCH)
    Rails.root.join("config").mkdir
    write(scenario.key?(:sidekiq) ? "sidekiq.yml" : "queue.yml", scenario[:file]) if scenario[:file]
    instance_exec(&scenario[:steps])
    drain
    Job.started.join(" ")
  ensure
    Job.gate.close
    stop_workers
  end

  def write(file, text) = Rails.root.join("config", file).write(text)
  def job(label, type = Job, *key, **options) = type.new(label, *key).set(options).tap { |job| @queues |= [job.queue_name] }
  def put(...) = job(...).enqueue
  def work = @work ||= start_workers
  def start(label, *arguments, **options) = put(label, *arguments, **options) && await_start(label)
  def await_start(label) = work && await(label) { Job.started.include?(label) }
  def drain = Job.gate.close && work && await("the jobs") { idle? }
  def tasks(**entries) = write("recurring.yml", JSON.generate(entries.transform_values { { schedule: "0 0 29 2 *", **_1 } }))

  def self.scenario(title, file = "workers: [{ queues: default, threads: 1 }]", **results, &steps)
    SCENARIOS[title] = { file: file, steps: steps, **results }
  end

  TWO_THREADS = "workers: [{ queues: default, threads: 2 }]"

  scenario "prefixes and priorities", "workers: [{ queues: [top, 'mail*', default], threads: 1 }]", solid_queue: "t a-1 a a10 b d" do
    { "d" => ["default", -9], "b" => ["mail_b", -5], "a10" => ["mail_a", 10], "a" => ["mail_a"], "a-1" => ["mail_a", -1], "t" => ["top", 9] }
      .each { |label, (queue, priority)| put(label, queue: queue, priority: priority) }
  end

  scenario "a name beside the wildcard", "workers: [{ queues: [top, '*'], threads: <%= 3 - 2 %> }]", solid_queue: "busy early late" do
    start("busy")
    ActiveJob.perform_all_later(job("late", queue: "new", priority: 1), job("early", queue: "new"))
  end

  scenario "a limit across classes", TWO_THREADS, solid_queue: "busy other early late" do
    start("busy", Unique)
    ActiveJob.perform_all_later(job("late", Limited, priority: 5), job("early", Limited), job("twin", Unique))
    start("other", Limited, "key")
  end

  scenario "a limit and failures", solid_queue: "busy flaky broken last flaky" do
    start("busy", Limited)
    %w[flaky broken last].each { |label| put(label, Limited) }
  end

  scenario "two limits for one key", TWO_THREADS, solid_queue: "busy other last pair" do
    start("busy", Limited)
    put("pair", Pair)
    start("other")
    start("last")
  end

  scenario "a limit in two queues", "workers: [{ queues: [top, default], threads: 2 }]",
           solid_queue: "busy other top", qserver: "busy top other" do
    start("busy", Limited)
    put("top", Limited, queue: "top")
    start("other")
  end

  scenario "discard after a failure", solid_queue: "broken next" do
    ActiveJob.perform_all_later(job("broken", Unique), job("twin", Unique))
    drain
    put("next", Unique)
  end

  scenario("discard and retry_on", solid_queue: "flaky", qserver: "flaky flaky") { put("flaky", Unique) }

  scenario "discard behind a class that blocks", solid_queue: "busy", qserver: "busy first" do
    start("busy", Limited)
    %w[first second].each { |label| put(label, Unique) }
  end

  scenario "discard behind a scheduled job", solid_queue: "busy", qserver: "busy first" do
    put("busy", Unique, wait: 1.hour)
    make_due
    await_start("busy")
    %w[first second].each { |label| put(label, Unique) }
  end

  scenario "recurring tasks with the default worker", nil, solid_queue: "list:1 solid_queue_recurring" do
    tasks(list: { class: Job.name, args: ["list", { a: 1 }] }, code: { command: "#{Job}.started << queue_name" })
    @queues << "solid_queue_recurring"
    %w[list code].each { |key| trigger(key) && drain }
  end

  scenario "recurring keyword arguments", solid_queue: "a:1 kwargs", qserver: "none:1 kwargs:2" do
    tasks(hash: { class: Job.name, args: { a: 1 } }, kwargs: { class: Job.name, args: "kwargs", kwargs: { a: 2 } })
    %w[hash kwargs].each { |key| trigger(key) && drain }
  end

  scenario "recurring tasks and priorities", solid_queue: "busy urgent before tick after" do
    tasks(tick: { class: Job.name, args: "tick" }, urgent: { class: Job.name, args: "urgent", priority: -1 })
    start("busy")
    put("before")
    %w[tick urgent].each { |key| trigger(key) }
    put("after")
  end

  scenario "recurring tasks and discard", solid_queue: "busy", qserver: "busy tick" do
    tasks(tick: { class: Unique.name, args: "tick" })
    start("busy", Unique)
    trigger("tick")
  end

  scenario "a section and strict order", ":queues: [default]\n:concurrency: 1\nproduction: { queues: [top, default] }",
           sidekiq: "busy first second low" do
    start("busy")
    ActiveJob.perform_all_later(job("low"), job("first", queue: "top"), job("second", queue: "top"))
  end

  scenario "a busy capsule", "{ concurrency: 2, capsules: { serial: { concurrency: 1, queues: [[ledger, 2]] } } }",
           sidekiq: "busy other ledger" do
    start("busy", queue: "ledger")
    put("ledger", queue: "ledger")
    start("other")
  end

  scenario "inherited retry limits in bulk", "concurrency: 1", sidekiq: "broken broken then broken" do
    ActiveJob.perform_all_later(job("broken", Heir))
    drain
    put("then")
    put("broken", NotRetried)
  end

  scenario("a retry limit and retry_on", "concurrency: 1",
           sidekiq: "hopeless hopeless hopeless", qserver: "hopeless hopeless") { put("hopeless", Retried) }
  scenario("retry_on without retries", "concurrency: 1", sidekiq: "hopeless hopeless") { put("hopeless", NotRetried) }
end
