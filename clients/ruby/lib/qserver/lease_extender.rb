# frozen_string_literal: true

require_relative "client"

module Qserver
  # The process that extends a worker's leases. It reads them from the worker's Heartbeat, and ends with the worker.
  # Under a Supervisor, it also enforces the end of the worker, which may be stuck in native code, and then releases its jobs.
  class LeaseExtender
    GRACE = 2 # seconds that interrupted jobs have for their ensure clauses
    RELEASE_TIME = 3 # seconds for which it tries to release them
    PAUSE = 0.005 # seconds for which updates may collect in the pipe; waking this process for each would slow the worker

    def self.main
      %w[TERM INT HUP].each { |signal| trap(signal, "IGNORE") }
      extender = new(*decode(receive))
      exit!(true) if fork # a job that waits for all its child processes must not wait for this one
      extender.run
    end

    # Returns the next frame, or nil if the worker has exited, even while it wrote one.
    def self.receive
      size = $stdin.binmode.read(4)&.unpack1("N") or return
      data = $stdin.read(size)
      data if data&.bytesize == size
    end

    def self.decode(frame) = Marshal.load(frame) # rubocop:disable Security/MarshalLoad -- a private pipe

    def initialize(url, lease, backoff, worker_pid, supervised)
      @interval = lease / 3.0
      # A host that hangs must leave time to try the next one.
      @client = Client.new(url, retry: 0, timeout: [url[:timeout], [@interval / 2, 1].max].min)
      @lease = lease
      @backoff = backoff
      @worker_pid = worker_pid
      return unless supervised

      @lifeline = IO.for_fd(3)
      %w[TSTP QUIT].each { |signal| trap(signal, "IGNORE") }
    end

    def run
      Process.setproctitle("qserver lease extender for #{@worker_pid}")
      reader = Thread.new { read_leases }
      @lifeline ? guard(reader) : extend_while_alive(reader)
      @lifeline&.wait_readable(0) ? release_jobs : report_crash
    end

    private

    def extend_while_alive(reader)
      delay = @interval
      delay = extend_leases ? @interval : [@interval, 0.25].min until reader.join(delay) || !worker_alive?
      reader.join(0.5) # it may not have read the last updates
    end

    # Returns once neither the worker nor a program that its unfinished jobs started is running.
    def guard(reader)
      Process.setpgid(0, 0) # leaves the worker's group
      extender = Thread.new { extend_while_alive(reader) }
      Thread.new do
        @lifeline.wait_readable
        extender.kill unless reader.join(GRACE)
      end
      extender.join
      kill_group if reader.alive? || jobs.any?
      reader.join(0.5)
    end

    def kill_group
      Process.kill("KILL", -@worker_pid)
    rescue Errno::ESRCH, Errno::EPERM
      nil # it is empty
    end

    def release_jobs
      client = Client.new(@client.url, retry: RELEASE_TIME, timeout: 1)
      jobs.uniq.each do |job|
        warn "qserver: a job of queue #{job.queue} was interrupted, and goes back without using an attempt" if client.requeue(job)
      end
    rescue Error => e
      warn "qserver: cannot release the interrupted jobs, so their leases will expire: #{e.message}"
    end

    def read_leases
      while (frame = LeaseExtender.receive)
        @leases = frame
        sleep PAUSE unless $stdin.wait_readable(0)
      end
    end

    def jobs = @leases ? LeaseExtender.decode(@leases).map { |queue, receipt| Job.new(queue: queue, receipt: receipt) } : []

    # A process that a job forked can keep the pipe open after the worker's death.
    def worker_alive?
      Process.kill(0, @worker_pid).positive?
    rescue SystemCallError
      false
    end

    def extend_leases
      jobs.each { |job| @client.extend_lease(job, @lease) }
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
      @client.fail(jobs.first, reason, backoff: @backoff, position: :keep) if jobs.one?
    rescue Error => e
      warn "qserver: cannot report the worker's crash: #{e.message}"
    end
  end
end
