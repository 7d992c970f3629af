# frozen_string_literal: true

require_relative "client"
require_relative "heartbeat"
require_relative "runner"

module Qserver
  # Runs a block for each job of the queues, which are in priority order. A job is acked when the block returns, and fails when it raises.
  class Worker
    WAIT = 1 # seconds per get; an abandoned get could take a lease, so stopping waits for it
    private_constant :WAIT

    # With inline, jobs run on the thread that calls run, and so see its thread-local state.
    def initialize(queues, url: nil, concurrency: 1, lease: 30, timeout: nil, backoff: nil, name: nil, logger: nil, inline: false, &handler)
      @handler = handler or raise ArgumentError, "a worker needs a block"
      @queues = Array(queues).map { |queue| Protocol.queue_name(queue) }
      raise ArgumentError, "a worker needs a queue" if @queues.empty?
      raise ArgumentError, "concurrency must be a positive integer" unless concurrency.is_a?(Integer) && concurrency.positive?

      @url = URL.from(url)
      @concurrency = concurrency
      @lease = Protocol.seconds("lease", lease, positive: true)
      @timeout = timeout && Protocol.seconds("timeout", timeout).nonzero?
      @backoff = backoff && Protocol.seconds("backoff", backoff)
      @name = name
      @logger = logger
      @inline = inline
      raise ArgumentError, "inline allows neither concurrency nor a timeout" if inline && (concurrency > 1 || @timeout)
    end

    # Works until stop is called or one of the signals arrives, then finishes the running jobs.
    # Raises RefusedError if the server rejects the worker at the start.
    def run(signals: %w[TERM INT])
      traps = signals.to_h { |signal| [signal, stop_on(signal)] }
      identity = [@queues.first, @name || "#{Socket.gethostname}:#{Process.pid}"]
      clients = Array.new(@concurrency) { Client.new(@url, retry: 0, worker: identity) }
      @heartbeat = Heartbeat.new(@url, @lease, @backoff)
      @inline ? consume_inline(clients.first) : supervise(clients.map { |client| Thread.new { consume(client) } })
      raise @fatal if @fatal
    ensure
      @heartbeat&.close
      traps&.each { |signal, previous| trap(signal, previous) }
    end

    # Returns at once. It is safe in a signal handler.
    def stop
      @stopped_at = Backoff.now unless stopping?
    end

    def stopping? = !@stopped_at.nil?

    private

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
      runner = Runner.new(@handler, @timeout)
      until stopping?
        job = reserve(client)
        @heartbeat.during(job) { process(client, runner, job) } if job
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
      job = retrying("cannot reserve", grace: 0) { client.reserve(@queues, wait: WAIT, lease: @lease).tap { @accepted = true } }
      backoff.pause if job.nil? && backoff.elapsed < WAIT / 2.0 # a server that is shutting down does not wait
      job
    end

    def process(client, runner, job)
      return settle(job) { client.requeue(job) } if stopping?

      error = @inline ? runner.perform(job.dup) : runner.call(job.dup)
      return settle(job) { client.ack(job) } unless error
      return settle(job) { client.ack_failed(job, describe(error.cause || error)) } if error.is_a?(HandledError)

      permanent = error.is_a?(PermanentError)
      error = error.cause if permanent && error.cause
      reason = describe(error)
      log("#{label(job)} failed on attempt #{job.attempt}: #{reason}", *error.backtrace&.drop(1))
      settle(job) { permanent ? client.bury(job, reason) : client.fail(job, reason, backoff: @backoff) }
    end

    def settle(job, &request)
      case retrying("#{label(job)}: cannot report its result", grace: @lease, &request)
      when false then log("#{label(job)}: lease lost, the job may run again")
      when nil then log("#{label(job)}: stopping without having reported its result, the job may run again")
      end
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
