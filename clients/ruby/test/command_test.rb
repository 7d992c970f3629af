# frozen_string_literal: true

require_relative "test_helper"
TestServer.start
require_relative "support"
require "open3"
require "pty"

# Runs qserver-worker with a Rails application whose jobs are Ruby code.
class CommandTest < Minitest::Test
  include Support
  COMMAND = [Gem.ruby, "-I", File.expand_path("../lib", __dir__), File.expand_path("../exe/qserver-worker", __dir__)].freeze
  APPLICATION = <<~RUBY.freeze
    require #{File.expand_path("small_application", __dir__).inspect}
    $stdout.sync = true
    puts "loaded"
    Rails.error.subscribe(Class.new { def report(error, **) = puts("reported: " + error.message) }.new)
    class CodeJob < ActiveJob::Base
      def perform(code) = eval(code)
    end
  RUBY
  LOGGER = "LINES = Queue.new; LOGGER = Thread.new { loop { puts LINES.pop } }"

  def setup
    @dir = Dir.mktmpdir(nil, SCRATCH)
    FileUtils.mkdir("#{@dir}/config")
    @output = String.new
  end

  def teardown
    Process.kill("KILL", @process.pid) if @process&.alive?
    puts @output unless passed?
  end

  def start(*arguments, program: COMMAND, handler: "config/environment.rb", boot: "", terminal: false)
    File.write("#{@dir}/config/environment.rb", APPLICATION + boot)
    command = [*program, "--lease", "600", "--backoff", "3600", handler, *arguments]
    if terminal
      screen, @keyboard, pid = PTY.spawn({ "TERM" => "dumb", "HOME" => @dir }, *command, chdir: @dir)
      @process = Process.detach(pid)
    else
      @keyboard, screen, @process = Open3.popen2e(*command, chdir: @dir)
    end
    Thread.new do
      loop { @output << screen.readpartial(4096) }
    rescue EOFError, Errno::EIO
      screen.close
    end
  end

  def enqueue(code) = client.enqueue(queue, JSON.generate(job_class: "CodeJob", job_id: "1", arguments: [code]))
  def await_output(text) = await(text) { @output.include?(text) }
  def exit_status = await("the exit") { @process.join(0) }.value.exitstatus

  def test_thread_from_the_boot_with_sidekiq_file
    File.write("#{@dir}/config/sidekiq.yml", ":queues: [#{queue}]\n")
    enqueue('LINES << "logged"')
    start(boot: LOGGER)
    await_output("logged")
    assert_equal 1, @output.scan("loaded").size
  end

  def test_thread_from_the_boot_with_two_processes
    start("--processes", "2", queue, boot: "#{LOGGER}; ActiveSupport.on_load(:qserver_worker) { LINES << 'logged' }")
    await("both processes") { @output.scan("logged").size == 2 }
  end

  def test_debugger_and_signals
    start("-q", queue, terminal: true)
    enqueue("answer = 6; binding.irb; puts %(job \#{Process.pid} waits); def deep_in_a_job = sleep; deep_in_a_job")
    await_output("irb(")
    @keyboard.puts('puts "is " + (answer * 7).to_s')
    await("the next prompt") { @output.match?(/is 42.*irb\(/m) }
    @keyboard.puts("exit")
    Process.kill("STOP", await("the job") { @output[/job (\d+) waits/, 1] }.to_i)
    await_output("resuming a worker process")
    await("the job's backtrace") { Process.kill("TTIN", @process.pid) && @output.include?("deep_in_a_job'") }
  end

  def test_timeout_and_death_reach_rails_error
    enqueue("sleep")
    start("--timeout", "0.5", "-q", queue, boot: "ActiveSupport.on_load(:qserver_worker) { puts %(worker \#{Process.pid}.) }")
    await_output("reported: the job exceeded its timeout")
    Process.kill("KILL", @output[/worker (\d+)\./, 1].to_i)
    await_output("reported: a worker process died")
  end

  def test_failing_start_hook
    start("-q", queue, boot: "ActiveSupport.on_load(:qserver_worker) { raise 'no metrics' }")
    assert_equal 1, exit_status
    await_output("qserver-worker: a worker process cannot start: RuntimeError: no metrics")
    assert_equal 1, @output.scan("reported: no metrics").size
  end

  def test_replacement_that_cannot_start_is_tried_again
    File.write("#{@dir}/handler.rb", <<~RUBY)
      File.write("boots", ".", mode: "a")
      raise "no database" unless [1, 10].include?(File.size("boots"))
      def work(_) = nil
    RUBY
    2.times { enqueue("") }
    without_pauses = [*COMMAND[0, 3], "-r", "qserver/cli", "-e", <<~RUBY, "--"]
      Qserver::Supervisor.prepend(Module.new { def postpone(slot, _) = super.tap { slot.start_at -= slot.pause } })
      Qserver::CLI.run(ARGV)
    RUBY
    start("--max-jobs", "1", queue, handler: "handler.rb", program: without_pauses)
    assert_equal [1, {}, 10 + 65], [exit_status, counts, File.size("#{@dir}/boots")]
    await_output("qserver-worker: a worker process cannot start: RuntimeError: no database")
  end

  def test_replacement_whose_erb_raises_is_tried_again
    File.write("#{@dir}/config/queue.yml", <<~YAML)
      <% File.write("boots", ".", mode: "a") %>
      <% raise "no database" if File.size("boots") == 2 %>
      workers: [{ queues: #{queue}, threads: 1 }]
    YAML
    enqueue("")
    enqueue("Process.kill('TERM', Process.ppid)")
    start("--max-jobs", "1")
    assert_equal [0, {}], [exit_status, counts]
    await_output("its ERB failed: RuntimeError: no database; starting another process")
  end

  # It also covers a Supervisor that is given workers.
  def test_process_without_a_lease_extender_is_replaced
    enqueue("")
    start(program: [*COMMAND[0, 3], "-r", "qserver/cli", "-e", <<~RUBY, "--"])
      Process.singleton_class.prepend(Module.new { def spawn(*) = File.exist?("tried") ? super : super("touch tried; exit 1") })
      Qserver::Supervisor.new([Qserver::Worker.new("#{queue}") { Process.kill("TERM", Process.ppid) }]).run
    RUBY
    assert_equal [0, {}], [exit_status, counts]
  end

  def test_script_that_calls_the_command_keeps_its_setup
    File.write("#{@dir}/handler.rb", "SETUP; Thread.new { sleep }; def work(_) = Process.kill('TERM', Process.ppid)")
    enqueue("")
    script = [*COMMAND[0, 3], "-r", "qserver/cli", "-e", "SETUP = 1; Qserver::CLI.run(ARGV)", "--"]
    start("--processes", "2", queue, program: script, handler: "handler.rb")
    assert_equal [0, {}], [exit_status, counts]
  end

  # Sidekiq 7.3 and Solid Queue 1.5 run the handler too.
  def test_signal_that_the_application_traps
    File.write("#{@dir}/handler.rb", "trap('USR2') { puts 'trapped' }; def work(_) = puts('working')")
    enqueue("")
    start("-q", queue, handler: "handler.rb")
    await_output("working")
    Process.kill("USR2", @process.pid)
    await("the handler") { @output.include?("trapped") || !@process.alive? }
    assert_predicate @process, :alive?
  end

  def test_job_cannot_end_the_supervisor
    enqueue("Thread.main.raise(ArgumentError); nil") # as a thread with abort_on_exception does
    start("-q", queue)
    await_output("starting another process")
  end
end
