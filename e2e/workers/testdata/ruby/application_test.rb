# Workers and web servers, each in its own copy of the generated application, which is the working directory.
require "#{ENV.fetch("TEST_HELPERS")}/support"
require "fileutils"
require "tmpdir"

class ApplicationTest < Minitest::Test
  include Support
  WORKER = %w[bundle exec qserver-worker config/environment.rb].freeze

  def setup
    @dir = Dir.mktmpdir
    FileUtils.cp_r(%w[app bin config lib config.ru Gemfile Gemfile.lock], @dir)
    FileUtils.rm("#{@dir}/app/jobs/conformance_job.rb")
    write("out", "")
  end

  def teardown
    if @process&.alive?
      Process.kill("KILL", -@process.pid)
      @process.join
    end
    puts output unless passed? || skipped?
    FileUtils.rm_rf(@dir)
  end

  def write(path, text) = File.write("#{@dir}/#{path}", text)
  def define_job(body) = write("app/jobs/sample_job.rb", "class SampleJob < ApplicationJob\n#{body}\nend\n")
  def enqueue = client.enqueue(queue, JSON.generate({ job_class: "SampleJob", job_id: "1", queue_name: queue, arguments: [] }))
  def output = File.read("#{@dir}/out")
  def printed = output.scan(/^> (.*)\n/).flatten

  def start(*command, **env)
    env[:DISABLE_BOOTSNAP] = "1" # its cache would be cold, and misses a file that changes within a second
    @process = Process.detach(spawn(env.transform_keys(&:to_s), *command, chdir: @dir, pgroup: true, %i[out err] => ["#{@dir}/out", "a"]))
  end

  def await_output(pattern) = await(pattern.inspect) { output[pattern, 1] || (flunk("the process ended") unless @process.alive?) }

  def stop
    Process.kill("TERM", @process.pid)
    await("the process to end") { !@process.alive? }
    @process.value
  end

  def test_sigterm_sets_stopping
    define_job <<~'RUBY'
      def perform
        puts "> #{queue_adapter.stopping?}"
        sleep 0.05 until queue_adapter.stopping?
      end
    RUBY
    enqueue
    start(*WORKER, queue)
    assert_equal "false", await_output(/^> (.*)\n/)
    assert_predicate stop, :success?
    assert_empty counts
  end

  def test_continuation_resumes_after_sigterm
    skip "continuations need Rails 8.1" if Gem::Version.new(File.read("Gemfile.lock")[/activejob \(([\d.]+)/, 1]) < Gem::Version.new("8.1")
    define_job <<~'RUBY'
      include ActiveJob::Continuable
      def perform
        step(:first) { puts "> first" }
        step(:second, start: 0) do |step|
          puts "> second from #{step.cursor}"
          loop { step.set!(7) || sleep(0.05) } if step.cursor.zero?
        end
      end
    RUBY
    enqueue
    [0, 7].each do |cursor|
      start(*WORKER, queue)
      await_output(/(second from #{cursor})/)
      assert_predicate stop, :success?
    end
    assert_equal [["first", "second from 0", "second from 7"], {}], [printed, counts]
  end

  def test_unrelated_work_method_and_adapter_subclass
    write("config/initializers/jobs.rb", <<~RUBY)
      def work(*) = puts("> the wrong handler")
      class AuditedAdapter < ActiveJob::QueueAdapters::QserverAdapter; end
      ActiveJob::Base.queue_adapter = AuditedAdapter.new
    RUBY
    define_job %(def perform = puts("> \#{queue_adapter.class}"))
    enqueue
    start(*WORKER, queue)
    assert_equal "AuditedAdapter", await_output(/^> (.*)\n/)
  end

  def test_reloading_with_an_adapter_that_is_set_late
    write("config/initializers/jobs.rb", "ActiveJob::Base.name\nRails.application.config.active_job.queue_adapter = :qserver")
    versions = %w[old new]
    versions.each do |version|
      define_job %(def perform = puts("> #{version} \#{self.class.queue_adapter_name}"))
      enqueue
      start(*WORKER, queue, RAILS_ENV: "development") unless @process
      await("the job") { counts.empty? || !@process.alive? }
    end
    assert_equal ["old qserver", "new qserver"], printed
  end

  # Each Puma worker inherits the connection that the master used. Sharing it would mix up the responses.
  def test_puma_workers_enqueue_on_their_own_connections
    define_job "queue_as :#{queue}"
    write("config/puma.rb", <<~'RUBY')
      workers 2
      preload_app!
      bind "tcp://127.0.0.1:0"
      before_fork { SampleJob.perform_later }
    RUBY
    write("config.ru", <<~'RUBY')
      require_relative "config/environment"
      run(lambda do |_|
        jobs = Array.new(20) { SampleJob.perform_later }
        [200, {}, [JSON.generate(jobs.to_h { |job| [job.provider_job_id, job.job_id] })]]
      end)
    RUBY
    start("bundle", "exec", "puma")
    port = await_output(/Listening on http:..127.0.0.1:(\d+)\n/)
    [0, 1].each { |index| await_output(/(Worker #{index} .*booted)/) }
    requests = Array.new(8) { Thread.new { JSON.parse(Net::HTTP.new("127.0.0.1", port, nil).get("/").body) } }
    reported = requests.map(&:value).reduce(:merge)
    stored = Array.new(161) { client.reserve(queue, lease: 600) }.drop(1).to_h { |job| [job.id.to_s, JSON.parse(job.body)["job_id"]] }
    assert_equal [stored, { reserved: 161 }], [reported, counts]
  end
end

exit Minitest.run(ARGV)
