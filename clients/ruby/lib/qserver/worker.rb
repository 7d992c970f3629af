# frozen_string_literal: true

require_relative "client"
require_relative "heartbeat"
require_relative "queue_selection"
require_relative "runner"

module Qserver
  # Runs a block for each job of the queues, which are in priority order. A job is acked when the block returns, and fails when it raises.
  class Worker
    WAIT = 1 # seconds per get; an abandoned get could take a lease, so stopping waits for it
    private_constant :WAIT

    attr_reader :queues

    # Queue names are literal. For wildcards or weights, pass a QueueSelection.
    # With inline, jobs run on the thread that calls run, and so see its thread-local state.
    def initialize(queues, url: nil, concurrency: 1, lease: 30, timeout: nil, backoff: nil, name: nil, logger: nil, inline: false, &handler)
      @handler = handler or raise ArgumentError, "a worker needs a block"
      @queues = queues.is_a?(QueueSelection) ? queues : QueueSelection.new(queues, wildcards: false)
      raise ArgumentError, "concurrency must be a positive integer" unless concurrency.is_a?(Integer) && concurrency.positive?

      @url = URL.from(url)
      @concurrency = concurrency
      @lease = Protocol.seconds("lease", lease, positive: true)
      @timeout = timeout && Protocol.seconds("timeout", timeout).nonzero?
      @backoff = backoff && Protocol.seconds("backoff", backoff)
      @name = name
      @logger = logger
      @inline = inline
      @runners = []
      raise ArgumentError, "inline allows neither concurrency nor a timeout" if inline && (concurrency > 1 || @timeout)

      stars = Array(queues).map(&:to_s).select { |queue| queue.end_with?("*") } unless queues.is_a?(QueueSelection)
      stars&.each { |queue| log("#{queue} is read as a queue's name. For a wildcard, use qserver-worker or a Qserver::QueueSelection") }
    end

    # Works until stop is called or one of the signals arrives, then finishes the running jobs.
    # Raises RefusedError if the server rejects the worker at the start. supervised is for Supervisor.
    def run(signals: %w[TERM INT], supervised: nil)
      traps = signals.to_h { |signal| [signal, stop_on(signal)] }
      (@supervised = supervised)&.started
      queue = first_queue or return
      identity = [queue, @name || "#{Socket.gethostname}:#{Process.pid}"]
      clients = Array.new(@concurrency) { Client.new(@url, retry: 0, worker: identity) }
      @heartbeat = Heartbeat.new(@url, @lease, @backoff, supervised&.lifeline)
      @inline ? consume_inline(clients.first) : supervise(clients.map { |client| Thread.new { consume(client) } })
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
      @runners.dup.each(&:interrupt)
    end

    private

    # Returns a queue on which the worker can name its connections. Wildcards may match no permitted queue yet.
    def first_queue
      loop do
        queue = retrying("cannot list the queues", grace: 0) { queue_lists }&.dig(0, 0)
        return queue if queue || stopping?

        sleep WAIT
      end
    end

    def queue_lists = @queues.lists(@url) { |warning| log(warning) }

    # Returns the signal's previous handler. A process that a job forks inherits the new one, and must not ignore the signal.
    def stop_on(signal)
      pid = Process.pid
      previous = trap(signal) do
        next stop if Process.pid == pid

        trap(signal, previous)
        Process.kill(signal, Process.pid)
      end
    end

    def supervise(threads)
      threads.each { |thread| @heartbeat.publish until thread.join(publish_interval) }
    ensure
      stop
      threads.each(&:join)
    end

    def publish_interval = [@lease / 3, WAIT].min

    def consume_inline(client)
      publisher = Thread.new { @heartbeat.publish while sleep(publish_interval) }
      consume(client)
    ensure
      publisher.kill.join
    end

    def consume(client)
      @runners << (runner = Runner.new(@handler, @timeout))
      until stopping?
        job = reserve(client)
        job = @heartbeat.during(job) { process(client, runner, job) } while job
      end
    rescue StandardError => e
      @fatal ||= e
    ensure
      stop
      runner.stop
      client.close
    end

    def reserve(client)
      backoff = Backoff.new
      job = retrying("cannot reserve", grace: 0) { next_job(client).tap { @accepted = true } }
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
    rescue PermissionError
      @queues.forget_permissions
      raise
    end

    # Returns the next job if it has reserved one.
    def process(client, runner, job)
      return settle(job) { client.requeue(job) } if stopping?

      error = @inline ? runner.perform(job.dup) : runner.call(job.dup)
      @supervised&.job_finished
      return ack(client, job) unless error

      report_failure(client, job, error)
      nil
    end

    # Reserving with the ack saves a round trip and a thread switch. Wildcards are left out, as listing them could delay the ack.
    def ack(client, job)
      following = nil
      settle(job) do
        next client.ack(job) if stopping? || @queues.wildcards?

        acked, following = client.ack_and_reserve(job, queue_lists.first, lease: @lease)
        acked
      end
      following
    end

    def report_failure(client, job, error)
      return @heartbeat.abandon(job) if @interrupted
      return settle(job) { client.ack_failed(job, describe(error.cause || error)) } if error.is_a?(HandledError)

      permanent = error.is_a?(PermanentError)
      error = error.cause if permanent && error.cause
      reason = describe(error)
      log("#{label(job)} failed on attempt #{job.attempt}: #{reason}", *error.backtrace&.drop(1))
      settle(job) { permanent || out_of_retries?(job) ? client.bury(job, reason) : client.fail(job, reason, backoff: @backoff) }
    end

    # A framework's job can have a lower limit than its queue.
    def out_of_retries?(_job) = false

    def settle(job, &request)
      case retrying("#{label(job)}: cannot report its result", grace: @lease, &request)
      when false then log("#{label(job)}: lease lost, the job may run again")
      when nil then log("#{label(job)}: stopping without having reported its result, the job may run again")
      end
      nil
    end

    # Repeats the block through an outage. Returns nil once it has failed for grace seconds while the worker is stopping.
    def retrying(context, grace:)
      backoff = Backoff.new
      begin
        yield
      rescue Error => e
        raise if e.is_a?(RefusedError) && !@accepted

        logged ||= []
        log("#{context}, retrying: #{e.message}") unless logged.include?(e.class)
        logged |= [e.class]
        backoff.pause
        retry unless stopping? && [backoff.elapsed, Backoff.now - @stopped_at].min >= grace
      end
    end

    # Returns the class, the message and the innermost frame outside Ruby and its gems.
    def describe(error)
      frames = error.backtrace || []
      libraries = [__dir__, RbConfig::CONFIG["rubylibdir"], "<internal:", *(Gem.path if defined?(Gem))]
      place = frames.find { |frame| !frame.start_with?(*libraries) } || frames.first
      ["#{error.class}: #{Protocol.reason(error.message.to_s)}", *(Protocol.reason(place) if place)].join("\n")
    rescue StandardError
      "#{error.class}: (unreadable message)"
    end

    def label(job) = "queue #{job.queue}, message #{job.id}"

    def log(*lines)
      text = "qserver: #{lines.map { |line| Protocol.utf8(line).scrub }.join("\n")}"
      @logger ? @logger.warn(text) : $stderr.write("#{text}\n")
    rescue IOError, SystemCallError
      nil # a broken log must not keep a result from being reported
    end
  end
end
