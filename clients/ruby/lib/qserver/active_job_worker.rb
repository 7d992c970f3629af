# frozen_string_literal: true

require "concurrent/map"
require_relative "../active_job/queue_adapters/qserver_adapter"
require_relative "cancellation"
require_relative "give_back"
require_relative "outage_detection"
require_relative "refused_retry"
require_relative "skip_detection"
require_relative "store_watch"
require_relative "waiting_hint"
require_relative "worker"

module Qserver
  # A worker for the jobs of QserverAdapter. It uses the adapter's servers unless it is given a URL.
  class ActiveJobWorker < Worker
    Adapter = ActiveJob::QueueAdapters::QserverAdapter
    # The current thread's job, and what ActiveJob has reported about it.
    Execution = Struct.new(:job_id, :queue, :grouping, :exhausted, :discarded, :refusal, :refused_retry, :skipped,
                           :trigger, :on_start, :stores, :give_back, :started_at, :checked_error, :waits_for,
                           :copies, :batch_link) do
      # A job that has enqueued its own retry or continuation would enqueue another one after each give-back.
      def can_give_back? = !give_back.next_delay.nil? && !copies&.outlive_failure?

      # A job that discard_on has ended must not run again because that handler has met an outage.
      def ended?(error) = exhausted || (discarded && stores && Blame.all(error, checked_error).any?)
    end
    EVENTS = /\A(enqueue|enqueue_at|enqueue_retry|retry_stopped|discard)\.active_job\z/
    LOOKAHEAD = 10 # messages
    SIDEKIQ_BACKOFF = 15 # seconds before its first retry
    TRIGGER = "Qserver::RecurringJob"
    # A body that is not an ActiveJob job.
    class ForeignMessage < PermanentError; end
    private_constant :Adapter, :Execution, :EVENTS, :LOOKAHEAD, :SIDEKIQ_BACKOFF, :TRIGGER, :ForeignMessage

    def initialize(queues, url: nil, **options)
      Adapter.config.url = url if url # retries must reach the same servers
      adapter = ActiveJob::Base.queue_adapter
      configured = adapter.is_a?(Adapter)
      source = configured && !url ? adapter : Adapter.new
      super(queues, url: source.client.url, **options) { |job| execute(job) }

      unless configured
        log("the default queue adapter is #{adapter.class}, so retries and new jobs may not reach qserver")
      end
      check_database_pools
      @checked = Concurrent::Map.new # unlike a Concurrent::Set, it is read without a lock
      @refused_notes = Concurrent::Map.new # by the refusal's class: that it has been logged
      @on_start = ->(job) { check_sidekiq_options(job.class) } # a subscription to perform_start would slow every job
    end

    def run(**)
      Adapter.worker = self
      ActiveJob::Base.include(SkipDetection, OutageDetection, Cancellation)

      # Without this, the gem job-iteration would not interrupt its jobs when the worker stops.
      if defined?(::JobIteration::InterruptionAdapters)
        ::JobIteration::InterruptionAdapters.register(:qserver, -> { stopping? || JobCopies.original_lost? })
      end
      subscription = ActiveSupport::Notifications.subscribe(EVENTS) do |event, _start, _finish, _id, payload|
        observe(event, payload)
      end

      ActiveSupport.run_load_hooks(:qserver_worker, self)
      hint = WaitingHint.new(@url, worker_name, @queues)
      @stores = StoreWatch.new(hint) { |line| log(line) } if Adapter.config.wait_for_stores
      super
    rescue StandardError, ScriptError => e
      ErrorReport.call(e)
      raise
    ensure
      ActiveSupport::Notifications.unsubscribe(subscription)
      @stores&.close
      Adapter.worker = nil
    end

    private

    def framework? = true

    def check_database_pools
      return unless defined?(::ActiveRecord::Base)

      size = ::ActiveRecord::Base.connection_handler.connection_pool_list(:all).filter_map(&:size).min
      log("a database pool of #{size} is too small for a concurrency of #{@concurrency}") if size && size < @concurrency
    end

    def consume(client, slot)
      Thread.current.thread_variable_set(:qserver_client, client)
      super
    end

    # This is not part of execute, because the check must not count toward the job's timeout.
    def pass_over(client, job)
      return false unless @stores && job.previous_error && taking_jobs?

      give_back = GiveBack.new(job.previous_error)
      return false unless @stores.pass_over?(give_back)

      settle(client, job) { client.requeue(job, delay: give_back.delay) }
      true
    end

    def execute(job)
      data = decode(job.body)
      data["provider_job_id"] = job.id.to_s
      data = resolve_trigger(data, job) if data["job_class"] == TRIGGER
      return skip_trigger unless data

      data.update("executions" => 0, "exception_executions" => {}) if redriven?(job)
      data.update(RefusedRetry.counts(job)) if job.previous_error

      execution = Execution.new(data["job_id"], job.queue, data[JobGrouping::FIELD])
      execution.trigger = data["job_class"] == TRIGGER
      execution.on_start = @on_start
      execution.stores = @stores
      execution.give_back = GiveBack.new(job.previous_error)
      execution.started_at = Backoff.now
      execution.copies = JobCopies.new(job, Thread.current.thread_variable_get(:qserver_client), @lease)
      execution.batch_link = BatchLink.extract(data, job, execution.copies)
      Thread.current.thread_variable_set(:qserver_execution, execution)

      result = ActiveJob::Base.execute(data)
      raise execution.refusal if execution.refusal
    rescue Exception => e # rubocop:disable Lint/RescueException -- retry_on accepts any exception class
      Thread.current.thread_variable_set(:qserver_execution, execution) # not the previous job's
      raise unless execution&.ended?(e)

      raise PermanentError, cause: execution.exhausted ? e : execution.checked_error # the job's own error
    else
      check_member(execution, result) if job.batch && !job.reservation.abandoned?
      interpret(result)
    ensure
      execution&.copies&.detach
    end

    # An ack counts as a success in a batch. A member therefore becomes a dead letter if the block of retry_on has ended
    # its attempts, or if an enqueue callback or a rollback has dropped its retry.
    def check_member(execution, result)
      return if execution.copies.stored? || !(execution.exhausted || execution.copies.attempted?)

      raise PermanentError, "the job's retry was not enqueued", cause: (result if Exception === result)
    end

    # Every exception that a worker records uses an attempt, so a first attempt with one means that an operator has
    # reset them. The server's own errors, such as an expired lease, may use none, but do not start with a class.
    def redriven?(job) = job.attempt == 1 && /\A[[:upper:]]\S*: /.match?(job.previous_error)

    # ActiveJob returns the exception that retry_on, discard_on or rescue_from has handled, and otherwise the value of
    # perform. An enumerator that is not lazy is an ordinary value there: each_slice with a block, for example, returns
    # one.
    def interpret(result)
      raise HandledError, cause: result if Exception === result && result.backtrace

      return result.reject { |part| ignored?(part) } if Array === result

      result unless ignored?(result)
    end

    def ignored?(part) = Fiber === part || (Enumerator === part && !(Enumerator::Lazy === part))

    # This loads the application's classes, so it needs Rails' executor, which the callbacks provide.
    def resolve_trigger(data, job)
      ActiveJob::Callbacks.run_callbacks(:execute) { RecurringJob.deserialize(data).resolve(data, job) }
    end

    def skip_trigger
      execution = Execution.new
      execution.trigger = true
      execution.skipped = true
      Thread.current.thread_variable_set(:qserver_execution, execution)
      []
    end

    # A trigger that has not run its task does not use up its queue's turn among weights or wildcards.
    def lists_after(job)
      execution = Thread.current.thread_variable_get(:qserver_execution)
      execution&.trigger ? @queues.known_lists(@url, favor: job.queue) : super
    end

    def skipped? = !!Thread.current.thread_variable_get(:qserver_execution)&.skipped

    # The worker also gives back a job that arrives while this is false.
    def taking_jobs? = super && !@stores&.paused?

    # A job that is given back does not count toward the supervisor's limits, because a new process might not even boot.
    def conclude(client, slot, job, error)
      @stores&.succeeded unless error || skipped?
      @stores&.drop_stale_connections(error) if error
      return if job.reservation&.withheld_retry && end_with_retry(client, job, error)
      return super unless error && @stores

      execution = Thread.current.thread_variable_get(:qserver_execution) || unseen_execution(job)
      blame = awaited_store(execution, error)
      return super if !blame || canceled_instead?(client, job)

      delay = execution.give_back.next_delay
      log("#{label(job)} failed during an outage, and returns in #{delay} s without using an attempt: " \
          "#{describe(error, 1)}")
      note = execution.give_back.next_error(blame.word, blame.summary)
      settle(client, job) { give_back(client, job, note, delay) }
    end

    # Sends the job's WithheldRetry, and returns whether that has ended the delivery. It drops the retry instead if the
    # job must become a dead letter, or repeat work or an enqueue that has failed.
    def end_with_retry(client, job, error)
      withheld = job.reservation.withheld_retry
      job.reservation.withheld_retry = nil
      unhandled = error && !error.is_a?(HandledError)
      refusal = Thread.current.thread_variable_get(:qserver_execution)&.refusal
      if unhandled && (error.is_a?(PermanentError) || withheld.needs_success? || refusal)
        withheld.abandon
        return false
      end

      log("#{label(job)} failed after it had enqueued its retry: #{describe(error, 1)}") if unhandled
      @supervised&.job_finished
      error = error&.cause || error unless unhandled
      settle(client, job) { withheld.replace(client, job, error ? describe(error) : "", @lease) }
      true
    rescue WithheldRetry::Refused => e
      ErrorReport.call(e.cause, queue: job.queue, message_id: job.id)
      refused = withheld.refused(e.cause)
      refused.job_error = error
      replace_retry(client, job, refused)
      check_login if e.cause.is_a?(AuthenticationError)
      true
    end

    # RetryLater is an ordinary exception here. ActiveJob has already logged and reported it as a failure, and retry_on
    # may catch it, so it could not keep its guarantees.
    def requested_delay(_error) = nil

    # Stands in for the Execution of a job that failed before it had one, or whose thread a timeout has ended.
    def unseen_execution(job)
      execution = Execution.new
      execution.started_at = Backoff.now - @timeout.to_f
      execution.give_back = GiveBack.new(job.previous_error)
      execution
    end

    # Returns the Blame for which to give the job back, or nil. OutageDetection does not see timeouts, or errors from
    # outside perform_now. Once it has judged the job's error, a later one is that of a handler.
    def awaited_store(execution, error)
      return if error.is_a?(HandledError)
      return execution.waits_for if execution.checked_error

      blame = @stores.outage(error, execution.started_at)
      blame if execution.can_give_back?
    end

    # It tries the note each time, because the cause of a refusal may have ended.
    def give_back(client, job, note, delay)
      client.send(:requeue_with_error, job, note, delay)
    rescue RefusedError => e
      unless @refused_notes.put_if_absent(e.class, true)
        log("the server has refused a job's note (#{e.message}) and cannot count give-backs, " \
            "so an outage may repeat a job every minute")
      end
      client.requeue(job, delay: GiveBack::DELAY_WITHOUT_NOTE)
    end

    def report_failure(client, job, error)
      execution = Thread.current.thread_variable_get(:qserver_execution)
      refused = execution&.refused_retry
      return replace_retry(client, job, refused) if refused && error.equal?(execution.refusal)
      return super if !error.is_a?(ForeignMessage) || @queues.named?(job.queue) || job_waiting?(client, job.queue)

      # A wildcard can match another application's queue, whose messages must not become dead letters.
      @queues.skip(job.queue)
      log("#{label(job)} is not a job of this application, so the wildcard skips that queue for now. " \
          "To make such messages dead letters, name the queue")
      settle(client, job) { client.requeue(job) }
    end

    # Releases the job in place of its retry.
    def replace_retry(client, job, refused)
      reason = refused.header
      reason += "\n#{describe(refused.job_error)}" if refused.job_error
      log("#{label(job)} failed on attempt #{job.attempt}: #{reason}")

      settle(client, job) do
        out_of_retries?(job) ? client.bury(job, reason) : client.fail(job, reason, backoff: refused.backoff(@backoff))
      end
    end

    # Reports whether one of the queue's next messages is an ActiveJob job, which a stray message would block forever.
    def job_waiting?(client, queue)
      held = []
      while held.size < LOOKAHEAD && (message = client.reserve(queue, lease: @lease))
        held << message
        return true if job?(message.body)
      end
      false
    rescue Error
      false
    ensure
      held.each { |job| settle(client, job) { client.requeue(job) } }
    end

    def job?(body)
      decode(body).any?
    rescue ForeignMessage
      false
    end

    def out_of_retries?(job)
      retries = sidekiq_retries(job)
      !retries.nil? && job.attempt > retries
    end

    # The application chose its number of retries for Sidekiq's delays. Shorter ones could all fall into one outage.
    def default_backoff(job) = (SIDEKIQ_BACKOFF if sidekiq_retries(job))

    # The class comes from the body, because a job can fail before it starts, or be killed by the timeout.
    def sidekiq_retries(job)
      data = decode(job.body)
      SidekiqOptions.retries((data[RecurringRun::FIELD] || data["job_class"]).safe_constantize)
    rescue StandardError, ScriptError
      nil # the class cannot be loaded, which a deploy may fix
    end

    def check_sidekiq_options(type)
      return if @checked.key?(type.name) || @checked.put_if_absent(type.name, true)

      ignored = SidekiqOptions.ignored(type)
      return if ignored.empty?

      log("#{type}: #{ignored.join(" and ")}: no effect with qserver; use retry_on, discard_on or queue_as")
    end

    def decode(body)
      data = JSON.parse(body)
      data.is_a?(Hash) && data["job_class"].is_a?(String) ? data : raise(TypeError, "the body is not an ActiveJob job")
    rescue JSON::ParserError, EncodingError, TypeError
      raise ForeignMessage
    end

    def observe(event, payload)
      execution = Thread.current.thread_variable_get(:qserver_execution) or return
      job = payload[:job]
      if event == "retry_stopped.active_job"
        execution.exhausted ||= job.job_id == execution.job_id
      elsif event == "discard.active_job"
        execution.discarded ||= job.job_id == execution.job_id
      elsif job.executions.positive? # a retry, which is lost if its enqueue fails and this message is acked
        execution.copies.note_attempt if job.job_id == execution.job_id
        observe_retry(execution, payload)
      end
    end

    def observe_retry(execution, payload)
      job = payload[:job]
      execution.refusal ||= payload[:exception_object] || job.try(:enqueue_error)
      return unless execution.refusal && job.job_id == execution.job_id # perform_now can retry another job

      execution.refused_retry ||= RefusedRetry.new(job, execution.refusal)
      execution.refused_retry.job_error ||= payload[:error]
    end
  end
end
