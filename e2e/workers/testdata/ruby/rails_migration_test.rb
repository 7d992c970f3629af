# Applications that move to qserver, as separate processes. TEST_MOVE is the manual's script for Sidekiq's jobs.
require "#{ENV.fetch("TEST_HELPERS")}/support"
require "fileutils"
require "qserver/admin"
require "time"
require "tmpdir"

class MigrationTest < Minitest::Test
  include Support
  WORKER = [File.expand_path("gems/bin/qserver-worker"), "config/environment.rb"].freeze
  APPLICATION = "#{ENV.fetch("TEST_HELPERS")}/small_application".freeze
  JOBS = <<~'RUBY'.freeze
    $stdout.sync = true
    class PrintJob < ActiveJob::Base
      sidekiq_options retry: 5
      sidekiq_retry_in { 86_400 }
      def perform(text) = text == "failing" && self.class.queue_adapter_name == "sidekiq" ? raise("broken") : puts("> #{text} #{locale}")
    end
  RUBY

  def setup
    @dir = Dir.mktmpdir
    FileUtils.mkdir("#{@dir}/config")
    write("config/application.rb", "") # Sidekiq recognizes a Rails application by this file
    write("config/environment.rb", "require #{APPLICATION.inspect}\n#{JOBS}")
    write("out", "")
  end

  def teardown
    if @process&.alive?
      Process.kill("KILL", -@process.pid)
      @process.join
    end
    puts output unless passed?
    FileUtils.rm_rf(@dir)
  end

  # Unlike Support's, this uses the TLS and login of QSERVER_URL.
  def api(...) = Qserver::Admin.new(client.url).request(...)

  def write(path, text) = File.write("#{@dir}/#{path}", text)
  def output = File.read("#{@dir}/out")
  def await_output(text) = await(text) { output.include?(text) || (flunk("the process ended") unless @process.alive?) }
  def schedules = api("GET", "cron").fetch("schedules").map { |job| job["name"] }
  def finish(*command, **env) = start(*command, **env).value.success?
  def run_ruby(code, **env) = assert(finish("ruby", "-r./config/environment", "-e", code, **env))

  def start(*command, **env)
    env = { RAILS_ENV: "production", **env }.transform_keys(&:to_s)
    @process = Process.detach(spawn(env, *command, chdir: @dir, pgroup: true, %i[out err] => ["#{@dir}/out", "a"]))
  end

  def stop
    Process.kill("TERM", @process.pid)
    assert_predicate @process.value, :success?
  end

  def test_from_sidekiq
    write("config/sidekiq.yml", ":concurrency: 1\n:queues:\n  - [urgent, 2]\n  - #{queue}\n")
    sidekiq = { TEST_SIDEKIQ: "1", TEST_ADAPTER: "sidekiq" }
    start("sidekiq", "-r", ".", **sidekiq)
    run = @process
    run_ruby(<<~RUBY, **sidekiq)
      require "sidekiq/api"
      PrintJob.set(queue: :#{queue}).perform_later("failing")
      Timeout.timeout(120) { sleep 0.05 until Sidekiq::RetrySet.new.size == 1 }
      Process.kill("TERM", #{run.pid})
      sleep 0.05 while File.exist?("/proc/#{run.pid}")
      I18n.available_locales = %i[en de]
      I18n.with_locale(:de) { %w[first second].each { |text| PrintJob.set(queue: :urgent).perform_later(text) } }
      PrintJob.set(queue: :#{queue}, wait: 30.days).perform_later("scheduled")
      Sidekiq::Client.push("class" => "NativeJob", "args" => [])
      Sidekiq::Client.push("class" => "PrintJob", "queue" => "urgent", "args" => ["converted"]) # from when it included Sidekiq::Job
      class DeletedJob < ActiveJob::Base; end
      DeletedJob.set(wait: 1.hour).perform_later
    RUBY

    # The first run is interrupted between storing a job and deleting it.
    run_ruby(<<~RUBY, TEST_SIDEKIQ: "1")
      require "sidekiq/api"
      interrupted = false
      Sidekiq::JobRecord.prepend(Module.new { define_method(:delete) { interrupted ? super() : throw(:interrupt, interrupted = true) } })
      2.times { catch(:interrupt) { load ENV.fetch("TEST_MOVE") } }
      puts "left: \#{Sidekiq::Stats.new.then { |stats| [stats.enqueued, stats.scheduled_size, stats.retry_size] }}"
    RUBY
    assert_includes output, "left: [1, 1, 0]"
    assert_match(/^left DeletedJob \h+: uninitialized constant/, output)
    assert_equal 3, client.counts("urgent")[:ready]
    assert_equal([1, 30], messages("delayed").map { |message| ((Time.iso8601(message.fetch("due")) - Time.now) / 86_400).round }.sort)

    api("POST", "queues/#{queue}/actions", { do: "redrive", state: "delayed" })
    write("config/environment.rb", "#{File.read("#{@dir}/config/environment.rb")}I18n.available_locales = %i[en de]\n")
    start(*WORKER)
    ["> first de\n", "> second de\n", "> converted en\n", "> failing en\n", "> scheduled en\n"].each { |text| await_output(text) }
    assert_operator output.index("> first"), :<, output.index("> second")
    stop
  ensure
    Process.kill("KILL", -run.pid) if run&.alive?
  end

  def test_capsules_and_default_options_of_sidekiq
    write("config/sidekiq.yml", ":queues: [#{queue}]\n:capsules: { serial: { concurrency: 1, queues: [ledger] } }\n")
    write("config/environment.rb", <<~RUBY)
      require #{APPLICATION.inspect}
      $stdout.sync = true
      Sidekiq.default_job_options = { retry: 0 }
      class BrokenJob < ActiveJob::Base
        def perform = raise("broken")
      end
      ActiveSupport.on_load(:qserver_worker) { BrokenJob.set(queue: :#{queue}).perform_later unless queues.named?("ledger") }
      ActiveSupport.on_load(:qserver_worker) { print "\#{queues} has \#{@concurrency} thread(s)\\n" }
    RUBY
    start(*WORKER, "--concurrency", "3", TEST_SIDEKIQ: "1")
    await("both processes") { output.scan("thread(s)").size == 2 }
    await_output("failed on attempt 1")
    stop
    assert_equal [["ledger has 1", "#{queue} has 3"], { dead: 1 }], [output.scan(/\w+ has \d/).sort, counts]
  end

  def test_from_solid_queue
    write("config/queue.yml", "production:\n  workers:\n    - queues: solid*\n      processes: 2\n")
    write("config/recurring.yml", "production:\n  tick: { class: PrintJob, args: tick, queue: solid_ticks, schedule: every second }\n")
    start(*WORKER)
    await_output("> tick en")
    stop
    assert_equal ["shop:production:tick"], schedules

    write("config/recurring.yml", "production:\n  tick: { class: PrintJob, schedule: at times }\n")
    refute finish(*WORKER)
    assert_includes output, 'qserver-worker: config/recurring.yml: tick: schedule "at times": expected a recurring schedule'
    write("out", "")
    start(*WORKER, "--skip-recurring")
    await_output("is starting 2 process")
    stop

    start(*WORKER, queue)
    await_output("a worker with named queues does not schedule recurring.yml")
    Process.kill("KILL", -@process.pid)

    FileUtils.rm("#{@dir}/config/recurring.yml")
    run_ruby('require "rake"; Rails.application.load_tasks; Rake::Task["qserver:recurring"].invoke')
    assert_empty schedules
  end
end

exit Minitest.run(ARGV)
