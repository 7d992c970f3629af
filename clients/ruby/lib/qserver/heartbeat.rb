# frozen_string_literal: true

require "rbconfig"

module Qserver
  # Keeps a LeaseExtender process running, and tells it which jobs the worker holds.
  # A thread would not do: a job in native code can hold the global VM lock for longer than its lease.
  class Heartbeat
    def initialize(url, lease, backoff)
      @settings = [url, lease, backoff, Process.pid]
      @mutex = Mutex.new # guards @leases and @pipe
      @leases = []
      start
    end

    # Extends the job's lease while the block runs.
    def during(job)
      lease = [job.queue, job.receipt]
      publish { @leases << lease }
      yield
    ensure
      publish { @leases.delete(lease) }
    end

    # Sends the current leases, and replaces the process if it has died.
    def publish
      @mutex.synchronize do
        yield if block_given?
        @pipe.write(Marshal.dump(@leases))
      rescue Errno::EPIPE
        close
        start
      end
    end

    def close = @pipe.close

    private

    def start
      input, @pipe = IO.pipe(binmode: true)
      @pipe.write(Marshal.dump(@settings), Marshal.dump(@leases)) # arguments would expose the password
      command = [RbConfig.ruby, "-r", File.join(__dir__, "lease_extender"), "-e", "Qserver::LeaseExtender.main"]
      _, status = Process.wait2(Process.spawn({ "RUBYOPT" => nil, "BUNDLER_SETUP" => nil }, *command, in: input, out: File::NULL))
      # If a signal to the process group ended it, the next publish starts another.
      raise Error, "cannot start the process that extends leases: #{status}" unless status.success? || status.signaled?
    rescue Errno::ECHILD
      nil # the application reaps its children itself
    ensure
      input&.close
    end
  end
end
