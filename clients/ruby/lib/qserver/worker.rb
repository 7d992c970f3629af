# frozen_string_literal: true

require_relative "client"
require_relative "error_report"
require_relative "heartbeat"
require_relative "lease_extender"
require_relative "queue_selection"
require_relative "runner"
require_relative "stop_signals"

module Qserver
  # Runs a block for each job of the queues, which are in priority order. A job is acked when the block returns, and
  # fails when it raises.
  class Worker
    WAIT = 1 # seconds per get; an abandoned get could take a lease, so stopping waits for it
    TOKENS = Hash.new { |tokens, pid| tokens[pid] = SecureRandom.hex(12) } # by process ID, so that a fork gets its own
    LOST = "lease lost: the job was canceled, or may run again" # the server may have forgotten a cancellation
    GRACE = 5 # seconds from the shutdown's deadline until a job is abandoned
    POLL = 0.1 # seconds between checks of that deadline
    private_constant :GRACE, :POLL, :WAIT, :TOKENS, :LOST

    attr_reader :queues

    # Queue names are literal. For wildcards or weights, pass a QueueSelection.
    # With inline, jobs run on the thread that calls run, and so see its thread-local state.
    # shutdown_timeout limits how long jobs may go on after stop. Then, or at a second signal, Job#lost? turns true. A
    # job that does not succeed within five more seconds goes back without using an attempt.
    def initialize(queues, url: nil, concurrency: 1, lease: 30, timeout: nil, backoff: nil, name: nil, logger: nil,
                   inline: false, shutdown_timeout: nil, &handler)
      @handler = handler or raise ArgumentError, "a worker needs a block"
      @queues = queues.is_a?(QueueSelection) ? queues : QueueSelection.new(queues, wildcards: false)
      unless concurrency.is_a?(Integer) && concurrency.positive?
        raise ArgumentError, "concurrency must be a positive integer"
      end

      @url = URL.from(url)
      @concurrency = concurrency
      @lease = Protocol.seconds("lease", lease, positive: true)
      @timeout = timeout && Protocol.seconds("timeout", timeout).nonzero?
      @backoff = backoff && Protocol.seconds("backoff", backoff)
      @shutdown_timeout = shutdown_timeout && Protocol.seconds("shutdown_timeout", shutdown_timeout)
      @signals = StopSignals.new
      @name = name
      @logger = logger
      @inline = inline
      raise ArgumentError, "inline allows neither concurrency nor a timeout" if inline && (concurrency > 1 || @timeout)

      stars = Array(queues).map(&:to_s).select { |queue| queue.end_with?("*") } unless queues.is_a?(QueueSelection)
      stars&.each do |queue|
        log("#{queue} is read as a queue's name. For a wildcard, use qserver-worker or a Qserver::QueueSelection")
      end
    end

    # Works until stop is called or one of the signals arrives, then finishes the running jobs.
    # Raises RefusedError once the server rejects its login or permissions. supervised is for Supervisor.
    def run(signals: %w[TERM INT], supervised: nil)
      traps = signals.to_h { |signal| [signal, stop_on(signal)] }
      @supervised = supervised
      supervised&.started(framework: framework?)
      prefix = " (prefix #{@url.prefix})" unless @url.prefix.empty?
      log("worker starting: server #{@url}, queues #{@queues}#{prefix}", level: :info)

      queue = first_queue
      work(queue) if queue
      raise @fatal if @fatal
    ensure
      @heartbeat&.close unless supervised # there it must last until the process has exited
      @queues.close
      traps&.each { |signal, previous| trap(signal, previous) }
    end

    # Returns at once. It is safe in a signal handler.
    def stop
      @stopped_at = Backoff.now unless stopping?
    end

    def stopping? = !@stopped_at.nil?

    # Stops, and kills the threads of the running jobs. It is for Supervisor, whose lease extenders release those jobs.
    def interrupt
      @interrupted = true
      stop
      @runners&.each(&:interrupt)
    end

    private

    # A framework's worker ignores a second signal.
    def framework? = false

    # Only a supervisor counts the signals, because its processes can get each one twice.
    def on_signal
      stop
      @hurried_at ||= Backoff.now if @signals.second? && !@supervised && !framework?
    end

    def overdue?(by = 0)
      return false unless stopping?

      deadline = [@hurried_at, @shutdown_timeout && (@stopped_at + @shutdown_timeout)].compact.min
      !deadline.nil? && Backoff.now >= deadline + by
    end

    def enforce_deadline
      sleep POLL until overdue?
      until overdue?(GRACE)
        @runners.each(&:ask_to_stop)
        sleep POLL
      end

      @runners.each(&:interrupt)
      sleep LeaseExtender::GRACE unless @inline
      @runners.each(&:abandon)
    end

    # Returns a queue on which the worker can name its connections. Wildcards may match no permitted queue yet.
    def first_queue
      loop do
        queue = retrying("cannot list the queues", grace: 0) { queue_lists }&.dig(0, 0)
        return queue if queue || stopping?

        sleep WAIT
      end
    end

    def worker_name = @name || "#{Socket.gethostname}:#{Process.pid}"
    def queue_lists = @queues.lists(@url) { |warning| log(warning) }

    # Returns the signal's previous handler. A process that a job forks inherits the new one, and must not ignore the
    # signal.
    def stop_on(signal)
      pid = Process.pid
      previous = trap(signal) do
        next on_signal if Process.pid == pid

        trap(signal, previous)
        Process.kill(signal, Process.pid)
      end
    end

    def work(queue)
      if Process.pid == 1
        log("as process 1, this worker adopts its lease extender, so Process.waitall would hang: use docker run --init")
      end

      identity = [queue, worker_name]
      process = TOKENS[Process.pid] if @concurrency > 1
      clients = Array.new(@concurrency) { Client.new(@url, retry: 0, worker: identity, process: process) }
      clients.each { |client| client.leader_finder = Pool::LeaderFinder.shared(@url) }
      clients.each(&:drop_connection_limit)
      @runners = clients.map { Runner.new(@handler, @timeout) }

      @heartbeat = Heartbeat.new(@url, queue, @lease, @backoff, @supervised&.lifeline) do |error, final|
        if final || fatal?(error)
          give_up("cannot extend leases", error)
        else
          log("cannot extend leases, retrying: #{error.message}")
        end
      end
      enforcer = Thread.new { enforce_deadline } if @shutdown_timeout || !(@supervised || framework?)
      return consume(clients.first, 0) if @inline

      threads = clients.map.with_index { |client, slot| Thread.new { keep_consuming(client, slot) } }
      threads.each(&:join)
    rescue ArgumentError, Error => e
      @heartbeat ? raise : give_up("cannot start", e)
    ensure
      stop
      threads&.each(&:join)
      enforcer&.kill
      clients&.each(&:close)
    end

    # Replaces the slot's thread whenever it ends.
    def keep_consuming(client, slot)
      until stopping?
        job, error = @runners[slot].watch { consume(client, slot) }
        break if job && @interrupted # the lease extender releases the job once this process has exited

        conclude(client, slot, job, error) if job
        @heartbeat.hold(slot, nil)
        next if job.nil? || job.reservation&.canceled? || overdue?

        ErrorReport.call(error, queue: job.queue, message_id: job.id)
      end
    rescue StandardError => e
      give_up("a thread has failed", e)
      @heartbeat.hold(slot, nil)
    ensure
      stop
    end

    def consume(client, slot)
      until stopping?
        next sleep(0.05) unless @heartbeat.ready?

        asked_at = Backoff.now
        job = reserve(client) or next
        while job
          @heartbeat.hold(slot, job)
          break unless leased?(client, job, asked_at)
          break if pass_over(client, job)
          break settle(client, job) { client.requeue(job) } unless taking_jobs?

          error = @runners[slot].perform(job)
          asked_at = Backoff.now
          job = conclude(client, slot, job, error)
        end
        @heartbeat.hold(slot, nil)
      end
    end

    # A job can wait unread for longer than its lease, for example while another job's native code holds the global VM
    # lock.
    def leased?(client, job, asked_at)
      return true if Backoff.now - asked_at < @lease / 2
      return true if retrying("cannot confirm its lease", job, grace: 0) { client.extend_lease(job, @lease) }

      log("#{label(job)}: lease lost, so the job does not start here")
      false
    end

    # A framework's worker may release a job that cannot run yet. It then returns true.
    def pass_over(_client, _job) = false

    def taking_jobs? = !stopping? && @heartbeat.ready?

    def reserve(client)
      backoff = Backoff.new
      job = retrying("cannot reserve", grace: 0) { next_job(client).tap { @accepted = true } if taking_jobs? }
      backoff.pause if job.nil? && backoff.elapsed < WAIT / 2.0 # a server that is shutting down does not wait
      job
    end

    # A get can wait on only one list.
    def next_job(client)
      lists = queue_lists
      if lists.size > 1
        lists.each do |queues|
          job = client.reserve(queues, lease: @lease)
          return job if job || stopping?
        end
      end
      client.reserve(lists.first, wait: WAIT, lease: @lease) if lists.any?
    rescue PermissionError => e
      raise unless @accepted && @queues.wildcards?

      @queues.forget_permissions
      raise Error, e.message # the next listing leaves that queue out
    end

    # Reports a job's result. Returns the next job if it has reserved one.
    def conclude(client, slot, job, error)
      @supervised&.job_finished
      # A handler that has seen lost? may have left its work unfinished, so not even another server may get an ack.
      removes = error.nil? || error.is_a?(HandledError)
      return release(client, job) if removes && job.reservation&.abandoned?
      return ack(client, slot, job) unless error

      delay = requested_delay(error)
      return settle(client, job) { client.requeue(job, delay: delay) } if delay
      return release(client, job) if !removes && (overdue? || canceled_instead?(client, job))

      report_failure(client, job, error)
      check_login if error.is_a?(AuthenticationError)
      nil
    end

    def release(client, job)
      log("#{label(job)}: interrupted by the shutdown, and goes back without using an attempt") if overdue?
      settle(client, job) { client.requeue(job) }
    end

    def requested_delay(error) = (error.delay if error.is_a?(RetryLater))

    # The worker's connections outlast a changed password, but every job that connects in order to enqueue would fail.
    def check_login
      Pool.new(@url.with(retry: 0)).with { |connection, _| connection.close }
    rescue Error => e
      give_up("jobs cannot connect", e) if fatal?(e)
    end

    # Reserving with the ack saves a round trip and a thread switch. A repeated ack goes alone, because each try
    # could reserve another job in vain.
    def ack(client, slot, job)
      following = nil
      tries = 0
      settle(client, job) do
        tries += 1
        lists = lists_after(job) if tries == 1 && taking_jobs?
        next skipped? ? client.ack_skipped(job) : client.ack(job) unless lists&.any?

        # A get can wait on only one list. While it waits, the lease extender must not take the job for a running one.
        wait = lists.one? ? WAIT : 0
        acked, following = client.ack_and_wait(job, lists.first, wait, @lease, skipped?) { @heartbeat.hold(slot, nil) }
        acked
      end
      following
    end

    # Returns whether a framework has dropped the current thread's job without running it.
    def skipped? = false

    # Returns the lists of queues from which to reserve after the job, or nil if they need a listing, which must not
    # delay the ack.
    def lists_after(_job)
      @queues.known_lists(@url) unless @queues.stale?
    end

    def report_failure(client, job, error)
      handled = error.is_a?(HandledError)
      return settle(client, job) { client.ack_failed(job, describe(error.cause || error)) } if handled

      permanent = error.is_a?(PermanentError)
      error = error.cause if permanent && error.cause
      reason = describe(error)
      log("#{label(job)} failed on attempt #{job.attempt}: #{describe(error, 1)}", *error.backtrace&.drop(1))
      return settle(client, job) { client.bury(job, reason) } if permanent || out_of_retries?(job)

      settle(client, job) { client.fail(job, reason, backoff: @backoff, default_backoff: default_backoff(job)) }
    end

    # A framework's job can have a lower limit than its queue.
    def out_of_retries?(_job) = false

    # Returns the job's own backoff, if any. That of the worker or the queue overrides it.
    def default_backoff(_job) = nil

    def settle(client, job, &request)
      settled = retrying("cannot report its result", job, grace: @lease, &request)
      if settled.nil?
        log("#{label(job)}: stopping without having reported its result, the job may run again")
      elsif !settled
        canceled?(client, job) ? end_canceled(job) : log("#{label(job)}: #{LOST}")
      end
      nil
    end

    # It is false without an answer.
    def canceled?(client, job)
      client.canceled?(job, @lease)
    rescue Error
      false
    end

    # Asks about a job that has raised. The log of a real failure waits for the answer, so that gets only a second.
    def canceled_instead?(client, job) = Thread.new { canceled?(client, job) }.join(1)&.value || false

    def end_canceled(job)
      log("#{label(job)}: canceled")
      job.reservation&.cleanup&.call
    rescue StandardError => e
      log("#{label(job)}: cannot clean up after the cancellation: #{describe(e, 1)}")
    end

    # Repeats the block through an outage. Returns nil after a fatal error, or once it has failed for grace seconds
    # while stopping. Its messages name the job, if there is one.
    def retrying(problem, job = nil, grace:)
      backoff = Backoff.new
      begin
        yield
      rescue Error => e
        context = job ? "#{label(job)}: #{problem}" : problem
        return give_up(context, e) if fatal?(e)

        logged ||= []
        log("#{context}, retrying: #{e.message}") unless logged.include?(e.class)
        logged |= [e.class]
        backoff.pause
        retry unless stopping? && [backoff.elapsed, Backoff.now - @stopped_at].min >= grace
      end
    end

    def fatal?(error)
      error.is_a?(AuthenticationError) || error.is_a?(PermissionError) || (error.is_a?(RefusedError) && !@accepted)
    end

    # Stops, and makes run raise the error once the running jobs have finished.
    def give_up(context, error)
      return if @fatal

      @fatal = error
      stop
      log("#{context}, so the worker stops: #{error.message}") if @accepted
      # Another process would fare no better with a refusal or a wrong setting.
      @supervised&.failed(error.message) if error.is_a?(RefusedError) || (error.is_a?(ArgumentError) && !@accepted)
      nil
    end

    # Returns the class, the message and the frames outside Ruby and its gems, or else all frames.
    def describe(error, most = 20)
      frames = error.backtrace || []
      libraries = [__dir__, RbConfig::CONFIG["rubylibdir"], "<internal:", *(Gem.path if defined?(Gem))]
      own = frames.reject { |frame| frame.start_with?(*libraries) }
      places = (own.empty? ? frames : own).first(most).map { |frame| Protocol.reason(frame) }
      ["#{error.class}: #{Protocol.reason(error.message.to_s)}", *places].join("\n")
    rescue StandardError
      "#{error.class}: (unreadable message)"
    end

    def label(job) = "queue #{job.queue}, message #{job.id}"

    # A logger needs only the method warn.
    def log(*lines, level: :warn)
      return if level == :info && @logger && !@logger.respond_to?(:info)

      text = "qserver: #{lines.map { |line| Protocol.utf8(line).scrub }.join("\n")}"
      @logger ? @logger.public_send(level, text) : $stderr.write("#{text}\n")
    rescue IOError, SystemCallError
      nil # a broken log must not keep a result from being reported
    end
  end
end
