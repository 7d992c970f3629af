# frozen_string_literal: true

require_relative "client"

module Qserver
  # The process that extends a worker's leases. It reads them from the worker's Heartbeat, and ends with the worker.
  class LeaseExtender
    def self.main
      %w[TERM INT HUP].each { |signal| trap(signal, "IGNORE") }
      extender = new(*receive)
      exit!(true) if fork # a job that waits for all its child processes must not wait for this one
      extender.run
    end

    def self.receive = Marshal.load($stdin.binmode) # rubocop:disable Security/MarshalLoad -- a private pipe

    def initialize(url, lease, backoff, worker_pid)
      @interval = lease / 3.0
      # A host that hangs must leave time to try the next one.
      @client = Client.new(url, retry: 0, timeout: [url[:timeout], [@interval / 2, 1].max].min)
      @lease = lease
      @backoff = backoff
      @worker_pid = worker_pid
      @jobs = []
    end

    def run
      Process.setproctitle("qserver lease extender for #{@worker_pid}")
      reader = Thread.new { read_leases }
      delay = @interval
      delay = extend_leases ? @interval : [@interval, 0.25].min until reader.join(delay) || !worker_alive?
      report_crash
    end

    private

    def read_leases
      @jobs = LeaseExtender.receive.map { |queue, receipt| Job.new(queue: queue, receipt: receipt) } until $stdin.eof?
    end

    # A process that a job forked can keep the pipe open after the worker's death.
    def worker_alive?
      Process.kill(0, @worker_pid).positive?
    rescue SystemCallError
      false
    end

    def extend_leases
      @jobs.each { |job| @client.extend_lease(job, @lease) }
      @failing = false
      true
    rescue Error => e
      warn "qserver: cannot extend leases: #{e.message}" unless @failing
      @failing = true
      false
    end

    # Of several jobs, any could be the cause, so their leases are left to expire.
    def report_crash
      reason = "WorkerLost: the worker process exited or was killed during the job"
      @client.fail(@jobs.first, reason, backoff: @backoff, position: :keep) if @jobs.one?
    rescue Error => e
      warn "qserver: cannot report the worker's crash: #{e.message}"
    end
  end
end
