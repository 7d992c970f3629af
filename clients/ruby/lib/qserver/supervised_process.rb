# frozen_string_literal: true

require "etc"
require "io/wait"
require_relative "error_report"
require_relative "handover"
require_relative "lease_extender"

module Qserver
  # What a process does after Supervisor has forked it: it runs a worker, and retires when it passes a limit.
  class SupervisedProcess
    STATM = "/proc/self/statm"
    private_constant :STATM

    # The socket that becomes readable when the jobs must stop.
    attr_reader :lifeline

    def initialize(lifeline, max_jobs: nil, max_memory: nil)
      @lifeline = lifeline
      @max_jobs = max_jobs
      @max_memory = max_memory
      @mutex = Mutex.new # guards @jobs
      @jobs = 0
    end

    # worker may be a proc that receives this object, loads the application and returns the worker.
    # deaths describes earlier processes: the supervisor has no application to report them to.
    def run(worker, deaths = [])
      # The lease extender kills the group, which includes the programs that jobs start. Within the terminal's session,
      # that group would be stopped as soon as a debugger reads a line.
      $stdin.tty? ? Process.setsid : Process.setpgid(0, 0)
      trap("TSTP") { nil } # meant for the supervisor, but systemctl kill sends it to every process
      Thread.new { watch_lifeline }
      Handover.on_change = ->(change) { report("handover", change) }

      @worker = worker.is_a?(Proc) ? worker.call(self) : worker
      Process.setproctitle("qserver-worker: #{@worker.queues}")

      deaths.each { |text| ErrorReport.call(Error.new(text)) }
      @worker.run(supervised: self)
    rescue StandardError, ScriptError => e
      exit false if @failed # the supervisor prints the reason
      report("raised", "#{e.class}: #{e.message}") unless @started
      raise
    end

    # Tells the supervisor what the application's configuration asks for. Only the first call among all processes
    # counts.
    def configure(processes, shutdown_timeout) = report("configure", "#{processes} #{shutdown_timeout}")

    # Tells the supervisor that the work which only one process does is finished.
    def prepared = report("prepared")

    # The worker calls this once it handles signals.
    def started(framework: false)
      @started = true
      report("started", framework ? "framework" : "")
    end

    # Makes the supervisor stop, and exit with the reason.
    def failed(reason)
      @failed = true
      report("failed", reason)
    end

    # The worker calls this after each job.
    def job_finished
      @mutex.synchronize do
        @jobs += 1
        reason = limit_passed unless @worker.stopping?
        next unless reason

        @worker.stop
        report("retiring", reason)
      end
    end

    private

    def watch_lifeline
      @lifeline.wait_readable
      @worker&.interrupt
      sleep LeaseExtender::GRACE
      Process.kill("KILL", Process.pid) # in case it has no lease extender to do that
    end

    def limit_passed
      return "it has run #{@jobs} job(s)" if @max_jobs && @jobs >= @max_jobs

      memory = resident_mib if @max_memory
      "it uses #{memory} MiB of memory, above the limit of #{@max_memory}" if memory && memory > @max_memory
    end

    # Without /proc, it measures only once a second, because that starts a program.
    def resident_mib
      return (File.read(STATM).split[1].to_i * Etc.sysconf(Etc::SC_PAGESIZE)) >> 20 if File.exist?(STATM)
      return if @measured_at && Backoff.now - @measured_at < 1

      @measured_at = Backoff.now
      IO.popen(["ps", "-o", "rss=", "-p", Process.pid.to_s], &:read).to_i >> 10
    end

    def report(event, text = "")
      @lifeline.write("#{Process.pid} #{event} #{text.b.tr("\n", "\0")[0, 4000]}\n")
    rescue SystemCallError
      nil # the supervisor has died
    end
  end
end
