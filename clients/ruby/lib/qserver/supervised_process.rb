# frozen_string_literal: true

require "etc"
require "io/wait"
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

    def run(worker)
      @worker = worker
      Process.setpgid(0, 0) # the lease extender kills the group, which includes the programs that jobs start
      Process.setproctitle("qserver-worker: #{worker.queues}")
      trap("TSTP") { nil } # meant for the supervisor, but systemctl kill sends it to every process
      Thread.new { watch_lifeline }
      worker.run(supervised: self)
    rescue ArgumentError, RefusedError => e
      report("failed", e.message)
      exit false
    end

    # The worker calls this once it handles signals.
    def started = report("started")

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
      @worker.interrupt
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
      @lifeline.write("#{Process.pid} #{event} #{text.b.tr("\n", " ")[0, 1000]}\n")
    rescue SystemCallError
      nil # the supervisor has died
    end
  end
end
