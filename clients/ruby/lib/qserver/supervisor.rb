# frozen_string_literal: true

require "socket"
require_relative "backoff"
require_relative "lease_extender"
require_relative "handover"
require_relative "stop_signals"
require_relative "supervised_process"

module Qserver
  # Runs each worker in a forked process, and replaces those that die or retire.
  #
  # The processes and their lease extenders share one end of a socket pair, the lifeline. They send reports over it, and
  # the supervisor sends nothing: it closes its end when their jobs must stop. So its death has the same effect as the
  # shutdown timeout.
  class Supervisor
    # One worker's processes: the active one, and all that are alive, which includes one that is finishing its last
    # jobs. tries is the number of starts that are left, or nil until one has succeeded. error is what the last one
    # raised.
    Slot = Struct.new(:worker, :active, :pids, :start_at, :pause, :started, :tries, :error)
    SIGNALS = %w[TERM INT QUIT TSTP TTIN CHLD].freeze
    # Seconds before a process that died is replaced. It doubles until one outlives the longest pause.
    PAUSES = (0.25..10.0)
    # A replacement may load the application while its database is down. With PAUSES, its tries span ten minutes.
    # They are limited, because some causes need a new supervisor, such as a release directory that was removed.
    TRIES = 65
    private_constant :Slot, :SIGNALS, :PAUSES, :TRIES

    # A worker that is listed several times gets as many processes. max_memory is in MiB, and a shutdown_timeout of nil
    # is none. To load the application after the fork, pass one proc that returns a worker. It receives the
    # SupervisedProcess, its number, and whether it has to do what is needed only once.
    def initialize(workers, shutdown_timeout: 25, max_jobs: nil, max_memory: nil)
      raise ArgumentError, "no workers are configured: expected at least one process" if workers.empty?

      @limits = { max_jobs: max_jobs, max_memory: max_memory }.each do |name, limit|
        unless limit.nil? || (limit.is_a?(Integer) && limit.positive?)
          raise ArgumentError, "#{name}: expected a positive integer"
        end
      end

      @shutdown_timeout = shutdown_timeout && Protocol.seconds("shutdown_timeout", shutdown_timeout)
      @slots = workers.map { |worker| Slot.new(worker, nil, [], 0, 0) }
      @signals = []
      @stop_signals = StopSignals.new
      @deaths = []
      @reports = String.new
    end

    # Returns after SIGTERM, SIGINT or SIGQUIT, once the processes have exited. Raises Error if one cannot start or is
    # refused.
    def run
      @socket, @lifeline = UNIXSocket.pair
      @wakeups, @waker = IO.pipe

      signals = SIGNALS
      signals += %w[USR1 USR2] if @slots.first.worker.is_a?(Proc) # the application traps those after the fork
      @traps = signals.to_h { |signal| [signal, trap(signal) { receive(signal) }] }

      configure(@slots.size.to_s) unless @slots.first.worker.is_a?(Proc)
      step until @deadline && (pids.empty? || Backoff.now >= @deadline)
      raise Error, @fatal if @fatal
    ensure
      finish if @traps
    end

    private

    def pids = @slots.flat_map(&:pids)

    def receive(signal)
      @signals << signal
      @waker.write_nonblock(".", exception: false) unless @waker.closed?
    end

    def step
      handle_signal(@signals.shift) until @signals.empty?
      reap

      vacant = @quiet ? [] : @slots.select { |slot| slot.active.nil? && slot.pids.size < 2 }
      due = vacant.find { |slot| slot.start_at <= Backoff.now }
      return start(due) if due

      wait(@deadline || vacant.map(&:start_at).min) unless @deadline && pids.empty?
    end

    def wait(time)
      IO.select([@wakeups, @socket], nil, nil, time && (time - Backoff.now).clamp(0, 60))
      @wakeups.read_nonblock(4096, exception: false)
    end

    def handle_signal(signal)
      case signal
      when "TERM", "INT" then stop(@stop_signals.second? && !@framework ? 0 : @shutdown_timeout)
      when "QUIT" then stop(0)
      when "TTIN", "USR1", "USR2" then pids.each { |pid| kill(signal, pid) }
      when "TSTP"
        log("quiet: running jobs finish, and no others start") unless @quiet
        quiet
      end
    end

    def stop(timeout)
      allowance = timeout ? format("have %g s to finish", timeout) : "finish first"
      log("stopping: running jobs #{allowance}") unless @deadline
      @deadline = [@deadline, Backoff.now + (timeout || Float::INFINITY)].compact.min
      quiet
    end

    def quiet
      pids.each { |pid| kill("TERM", pid) } unless @quiet
      @quiet = true
    end

    def start(slot)
      slot.start_at = Backoff.now
      slot.started = slot.error = nil
      slot.active = fork do
        @traps.each { |signal, previous| trap(signal, previous) }
        [@socket, @wakeups, @waker].each(&:close)
        SupervisedProcess.new(@lifeline, **@limits).run(worker_for(slot), @deaths)
      end

      @deaths = []
      slot.pids << slot.active
    rescue SystemCallError => e
      postpone(slot, "cannot fork: #{e.message}")
    end

    def worker_for(slot)
      return slot.worker unless slot.worker.is_a?(Proc)

      number = @slots.index { |candidate| candidate.equal?(slot) }
      ->(process) { slot.worker.call(process, number, number.zero? && !@prepared) }
    end

    def postpone(slot, problem)
      slot.active = nil
      slot.pause = (Backoff.now - slot.start_at > PAUSES.end ? 0 : slot.pause * 2).clamp(PAUSES)
      slot.start_at = Backoff.now + slot.pause
      log("#{problem}; starting another process in #{format("%g", slot.pause)} s")
    end

    # Waits for any child, because a container's process 1 inherits all orphans.
    def reap
      loop do
        pid, status = next_exit
        read_reports # a process reports before it exits
        break unless pid

        slot = @slots.find { |candidate| candidate.pids.include?(pid) } or next
        status.stopped? ? resume(status) : handle_exit(slot, status)
      end
    end

    # Its lease extender would keep its jobs reserved forever.
    def resume(status)
      log("resuming a worker process (#{status})")
      kill("CONT", status.pid)
    end

    def handle_exit(slot, status)
      slot.pids.delete(status.pid)
      active = slot.active == status.pid && !@quiet
      return start_failed(slot, status) if active && !slot.started && (slot.error || status.exited?)
      # Killing is routine after the shutdown timeout, and SIGTERM ends a process that is still loading.
      return if !active && (status.success? || status.termsig == Signal.list["TERM"] || @fatal || @lifeline.closed?)

      @deaths << "a worker process died (#{status})"
      active ? postpone(slot, @deaths.last) : log(@deaths.last)
    end

    def start_failed(slot, status)
      problem = "a worker process cannot start: #{slot.error || status}"
      slot.tries -= 1 if slot.tries
      slot.tries&.positive? ? postpone(slot, problem) : give_up(problem)
    end

    def next_exit
      Process.wait2(-1, Process::WNOHANG | Process::WUNTRACED)
    rescue Errno::ECHILD
      nil
    end

    def read_reports
      while (data = @socket.read_nonblock(4096, exception: false)).is_a?(String)
        @reports << data
      end
      @released = data.nil?

      while (line = @reports.slice!(/\A.*\n/))
        pid, event, text = Protocol.reason(line.chomp).tr("\0", "\n").split(" ", 3)
        handle_report(pid.to_i, event, text)
      end
    end

    def handle_report(pid, event, text)
      slot = @slots.find { |candidate| candidate.active == pid }
      case event
      when "configure" then configure(*text.split) unless @configured
      when "prepared" then @prepared = true
      when "handover" then Handover.apply(text)
      when "started"
        @framework ||= text == "framework"
        slot&.started = true
        slot&.tries = TRIES
        kill("TERM", pid) if @quiet && pids.include?(pid) # it may have missed the signal
      when "raised" then slot&.error = text
      when "retiring" then retire(slot, pid, text)
      when "failed" then give_up(text)
      end
    end

    def configure(processes, shutdown_timeout = nil)
      @configured = true
      @shutdown_timeout = Float(shutdown_timeout) if shutdown_timeout
      @slots << Slot.new(@slots.first.worker, nil, [], 0, 0) while @slots.size < Integer(processes)
      log("supervisor #{Process.pid} is starting #{@slots.size} process(es)")
    end

    def give_up(reason)
      @fatal ||= reason
      stop(@shutdown_timeout)
    end

    # A third process could exhaust the memory that the limits are meant to protect.
    def retire(slot, pid, reason)
      slot&.active = nil
      return if @quiet

      log("replacing process #{pid}: #{reason}")
      return unless slot && slot.pids.size > 1

      log("processes #{slot.pids.join(" and ")} are both finishing jobs, " \
          "so the replacement waits until one of them has exited")
    end

    # Stops the remaining jobs, and waits for the lease extenders to release them: a container or service ends with this
    # process.
    def finish
      @quiet = true
      @lifeline.close
      @socket.close_write

      deadline = Backoff.now + LeaseExtender::GRACE + LeaseExtender::RELEASE_TIME
      until Backoff.now >= deadline
        reap
        break if @released && pids.empty?

        @released ? sleep(0.01) : wait(deadline)
      end

      pids.each { |pid| kill("KILL", pid) }
      @traps.each { |signal, previous| trap(signal, previous) }
      [@socket, @wakeups, @waker].each(&:close)
    end

    def kill(signal, pid)
      Process.kill(signal, pid)
    rescue Errno::ESRCH
      nil # the application has reaped it
    end

    def log(text)
      $stderr.write("qserver: #{text}\n")
    rescue IOError, SystemCallError
      nil
    end
  end
end
