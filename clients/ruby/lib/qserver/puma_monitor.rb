# frozen_string_literal: true

require "rbconfig"

module Qserver
  # Keeps a Supervisor running beside Puma. It spawns a new program, because a fork would inherit Puma's sockets, signal
  # handlers and old code. It loads nothing else of the gem, which a phased restart may replace.
  class PumaMonitor
    # Only the parent's ID reliably shows that Puma was killed: its forked workers would keep a pipe open.
    PROGRAM = <<~RUBY
      Process.setproctitle("qserver-worker: supervisor")
      Thread.new(Integer(ARGV.shift)) do |puma|
        sleep 0.5 while Process.ppid == puma
        Process.kill("TERM", Process.pid)
      end
      require "./config/boot"
      require "qserver/cli"
      Qserver::CLI.run(["config/environment.rb"])
    RUBY
    RETIRING = "QSERVER_INTERNAL_RETIRING" # passes the IDs of stopping supervisors through the exec of a hot restart
    # Seconds before a supervisor that exited is replaced. It doubles until one outlives the longest pause.
    PAUSES = (1..60)
    RESTART_TIME = 30 # seconds after which jobs resume even if Puma never reports the end of a phased restart
    private_constant :PROGRAM, :RETIRING, :PAUSES, :RESTART_TIME

    def initialize(directory, &log)
      @directory = directory
      @log = log
      @puma = Process.pid
      @mutex = Mutex.new # guards @pid, @retiring and @start_at
      @retiring = ENV.delete(RETIRING).to_s.split.map(&:to_i)
      @pause = 0
    end

    def start
      @mutex.synchronize { @start_at = now }
      return if @thread

      @thread = Thread.new { sleep 0.1 while @mutex.synchronize { step } }
      @thread.thread_variable_set(:fork_safe, true)
    end

    # It does not wait for running jobs, because Puma serves no requests during a hot restart.
    def restart
      @mutex.synchronize do
        retire
        @start_at = now + RESTART_TIME
        ENV[RETIRING] = @retiring.join(" ")
      end
    end

    # Returns at once. It is safe in a signal handler.
    def stop = @stopping = true

    # Stops, and waits for the supervisors: a container or service ends with Puma.
    def finish
      return unless Process.pid == @puma

      stop
      start
      @thread.join
    end

    private

    # Returns whether there is more to do.
    def step
      @retiring.reject! { |pid| exit_status(pid) }
      if @stopping
        retire
        return @retiring.any?
      end

      status = @pid && exit_status(@pid)
      postpone("the supervisor has exited (#{status})") if status
      launch if @pid.nil? && now >= @start_at
      true
    end

    # Its own process group keeps it from the terminal's signals. Ctrl-Z would otherwise make it quiet for good.
    def launch
      @start_at = now
      @pid = Process.spawn(RbConfig.ruby, "-e", PROGRAM, @puma.to_s,
                           chdir: @directory, in: File::NULL, pgroup: true, close_others: true)
    rescue SystemCallError => e
      postpone("cannot start the supervisor (#{e.message})")
    end

    def postpone(problem)
      @pid = nil
      @pause = (now - @start_at > PAUSES.end ? 0 : @pause * 2).clamp(PAUSES)
      @start_at = now + @pause
      @log.call("#{problem}, so NO JOBS ARE RUNNING; starting another in #{@pause} s")
    rescue IOError, SystemCallError
      nil # a broken log must not end the monitoring
    end

    def retire
      @retiring << @pid if @pid && Process.kill("TERM", @pid)
    rescue Errno::ESRCH
      nil # it has just exited
    ensure
      @pid = nil
    end

    # Returns nil while the process runs. In cluster mode, Puma reaps all its children.
    def exit_status(pid)
      Process.wait2(pid, Process::WNOHANG)&.last&.to_s
    rescue Errno::ECHILD
      "pid #{pid}"
    end

    def now = Process.clock_gettime(Process::CLOCK_MONOTONIC)
  end
end
