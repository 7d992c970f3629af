# frozen_string_literal: true

require "rbconfig"

module Qserver
  # Keeps a LeaseExtender process running, and tells it which jobs the worker holds.
  # A thread would not do: a job in native code can hold the global VM lock for longer than its lease.
  class Heartbeat
    # lifeline is the Supervisor's, if there is one.
    def initialize(url, lease, backoff, lifeline = nil)
      @settings = [url, lease, backoff, Process.pid, !lifeline.nil?]
      @descriptors = lifeline ? { 3 => lifeline } : {}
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
      publish { @leases.delete_at(@leases.index(lease)) }
    end

    # Keeps the job's lease until this process has exited. The lease extender then releases it.
    def abandon(job) = publish { @leases << [job.queue, job.receipt] }

    # Sends the current leases, and replaces the process if it has died.
    def publish
      @mutex.synchronize do
        yield if block_given?
        send_leases
      rescue Errno::EPIPE
        close
        start
      end
    end

    def close = @pipe.close

    private

    # IO#write would pass the global VM lock to another thread, which costs more than the write itself.
    def send_leases
      data = frame(@leases)
      written = @pipe.write_nonblock(data, exception: false)
      @pipe.write(written == :wait_writable ? data : data.byteslice(written..)) unless written == data.bytesize
    end

    def frame(value)
      data = Marshal.dump(value)
      [data.bytesize, data].pack("Na*")
    end

    def start
      input, @pipe = IO.pipe(binmode: true)
      @pipe.write(frame(@settings), frame(@leases)) # arguments would expose the password
      command = [RbConfig.ruby, "-r", File.join(__dir__, "lease_extender"), "-e", "Qserver::LeaseExtender.main"]
      redirections = { in: input, out: File::NULL }.merge(@descriptors)
      _, status = Process.wait2(Process.spawn({ "RUBYOPT" => nil, "BUNDLER_SETUP" => nil }, *command, redirections))
      # If a signal to the process group ended it, the next publish starts another.
      raise Error, "cannot start the process that extends leases: #{status}" unless status.success? || status.signaled?
    rescue Errno::ECHILD
      nil # the application reaps its children itself
    ensure
      input&.close
    end
  end
end
