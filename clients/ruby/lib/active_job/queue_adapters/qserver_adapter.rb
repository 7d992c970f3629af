# frozen_string_literal: true

require "active_job"
require_relative "../../qserver/argument_masking"
require_relative "../../qserver/batch_link"
require_relative "../../qserver/client"
require_relative "../../qserver/commit_hook"
require_relative "../../qserver/error_report"
require_relative "../../qserver/job_copies"
require_relative "../../qserver/job_grouping"
require_relative "../../qserver/privacy"
require_relative "../../qserver/recurring_run"
require_relative "../../qserver/run_coalescing"
require_relative "../../qserver/sidekiq_options"

# These inherit from ActiveJob::Base, which must not load before the application is configured.
%i[RecurringJob RecurringCommandJob].each do |name|
  Qserver.autoload(name, File.expand_path("../../qserver/recurring_job", __dir__))
end
Qserver.autoload(:BatchCallbackJob, File.expand_path("../../qserver/batch_callback_job", __dir__))

# This hooks into every enqueue, which an application without batches is spared.
Qserver.autoload(:Batch, File.expand_path("../../qserver/batch", __dir__))

module ActiveJob
  module QueueAdapters
    # Stores ActiveJob's jobs in qserver: config.active_job.queue_adapter = :qserver
    #
    # The gem relies on these private or undocumented parts of Rails, which have no public replacement:
    # - ActiveJob::Base.execute, its :execute callbacks, and that it returns a handled error (ActiveJobWorker).
    # - That perform_now calls run_callbacks and rescue_with_handler (SkipDetection, OutageDetection, Cancellation).
    # - deserialize_arguments_if_needed (JobGrouping), and a job's enqueue callbacks with their files (RecurringRun).
    # - raw_enqueue and EnqueueAfterTransactionCommit::ActiveJobMethods (CommitHook).
    # - The fields of a serialized job, such as executions and scheduled_at (ActiveJobWorker, BatchLink).
    # - That wrappers of enqueue and perform_all_later run before Rails postpones a job (BatchBlock).
    # - ActiveRecord.all_open_transactions, with each one's state, connection, before_commit and add_transaction_record,
    #   the methods that it calls on its records, and the connection's @raw_connection (CommitHook, BatchBlock).
    # - A database configuration's adapter_class or adapter_method (DatabaseStore), and the adapters' directory (Blame).
    class QserverAdapter < (defined?(AbstractAdapter) ? AbstractAdapter : Object)
      Config = Struct.new(:url, :priority_offset, :raise_on_refusal, :priority_order, :admin, :admin_ca,
                          :recurring_runs, :wait_for_stores, keyword_init: true) { include Qserver::Privacy::Record }
      # A job as it was when the application enqueued it. due is a Unix time or nil.
      Snapshot = Struct.new(:job, :queue, :body, :priority, :due, :grouping, :batching)
      DEFAULT_PRIORITY = 1024
      PRIORITIES = (0..0xffff_ffff)
      MAX_GROUP_PRIORITY = 0xffff
      private_constant :Snapshot, :DEFAULT_PRIORITY, :PRIORITIES, :MAX_GROUP_PRIORITY

      @config = Config.new(priority_offset: 0, raise_on_refusal: true, recurring_runs: :all, wait_for_stores: true)

      class << self
        # The settings of all instances; config.qserver in Rails.
        attr_reader :config
        # The worker that runs in this process, if any.
        attr_accessor :worker
      end

      attr_accessor :stopping

      # options are those of Qserver::Client, such as user, password, ca and timeout.
      def initialize(url = nil, **options)
        super()
        @url = url
        @options = options
      end

      # Created on first use, because Rails can create the adapter before an initializer sets the URL.
      def client = @client ||= build_client

      # The adapter waits for the commit itself, because Rails would also postpone the job's serialization.
      def enqueue_after_transaction_commit? = false

      # Tells continuable jobs to save their progress and return.
      def stopping?(_job = nil) = !!(stopping || QserverAdapter.worker&.stopping? || Qserver::JobCopies.original_lost?)

      def enqueue(job) = enqueue_at(job, nil)

      def enqueue_at(job, timestamp)
        enqueue_one(job, timestamp) unless divert(job, timestamp)
      end

      # Returns the number of stored or deferred jobs. Each job records its own result, even if this raises.
      def enqueue_all(jobs)
        diverted, jobs = jobs.partition { |job| divert(job, job.scheduled_at) }
        defers = jobs.uniq(&:class).to_h { |job| [job.class, Qserver::CommitHook.defers?(job)] }
        deferred, immediate = jobs.partition { |job| defers[job.class] }
        masking = Qserver::ArgumentMasking.new
        snapshots = immediate.map { |job| snapshot(job, job.scheduled_at, masking: masking) }
        defer(deferred, deferred.map(&:scheduled_at), bulk: true) if deferred.any?

        results = store_all(snapshots)
        stored = record(immediate, results)
        raise Qserver::BulkError, results unless results.grep(Qserver::Error).all? { |error| quiet?(error) }

        stored + deferred.size + diverted.size
      end

      # Runs the block, which enqueues the job, after the commit.
      def postpone(job) # :nodoc:
        job.successfully_enqueued = true
        Qserver::CommitHook.new(on_rollback: -> { drop([job]) }) do |outages|
          error = attempt(1, outages) { yield.then { [] } }.first or next
          job.provider_job_id ? raise(error) : conclude([job], [error], bulk: false) # after_enqueue can raise too
        end
      end

      # Stores the jobs that a BatchBlock has collected. It always raises on a refusal.
      def store_members(snapshots) # :nodoc:
        results = store_all(snapshots)
        record(snapshots.map(&:job), results)
        raise Qserver::BulkError, results if results.any?(Qserver::Error)
      end

      # Stores a job that another backend has serialized, unchanged and without callbacks. Repeating the call with the
      # same id stores nothing within the queue's deduplication window. It always raises on a refusal, so that the
      # caller keeps the original.
      def import(data, id:, at: nil)
        fields = message(snapshot(ActiveJob::Base.deserialize(data), at, data))
        client.enqueue(fields[:queue], fields[:body], **fields.except(:queue, :body), dedup: "import-#{id}")
      end

      # Returns the priority of the job's message.
      def server_priority(job) # :nodoc:
        ahead = Qserver::RecurringRun.waited?(job) && !Qserver::JobGrouping.grouped?(job)
        ahead ? (priority(job) - 1).clamp(PRIORITIES) : priority(job)
      end

      # Hides the password.
      def inspect = "#<#{self.class}>"

      private

      def config = QserverAdapter.config

      # Each job class can have an adapter of its own, but one search for the leader serves them all, and the worker.
      def build_client
        client = Qserver::Client.new(Qserver::URL.with_server_variables(@url || config.url),
                                     **{ admin: config.admin, admin_ca: config.admin_ca }.merge(@options))
        client.leader_finder = Qserver::Pool::LeaderFinder.shared(client.url)
        client
      end

      # Hands the job to the worker if it is the running job's retry, or to the block of its batch. It drops the copy of
      # a lost job. Returns false otherwise.
      def divert(job, timestamp)
        copies = Qserver::JobCopies.of(job)
        return true if copies && (withhold(copies, job, timestamp) || copies.drop?(job))

        # Some gems call the adapter directly, so that no block has claimed their job.
        Qserver::BatchBlock.current&.claim(job) if defined?(Qserver::BatchBlock) && !Qserver::BatchLink.of(job)&.block
        block = Qserver::BatchLink.of(job)&.block or return false
        block.add(job) { |masking| snapshot(job, timestamp, masking: masking) }
        true
      end

      def withhold(copies, job, timestamp)
        taken = snapshot(job, timestamp)
        in_place = copies.same_queue?(taken.queue, client.url)
        taken.priority = [taken.priority, MAX_GROUP_PRIORITY].min if in_place && copies.original.group
        move = -> { store(taken) } unless in_place
        withheld = Qserver::WithheldRetry.new(copies, taken, in_transaction: Qserver::CommitHook.defers?(job), &move)
        return false unless copies.withhold(withheld)

        job.try(:successfully_enqueued=, true)
        true
      end

      def enqueue_one(job, timestamp)
        return defer([job], [timestamp], bulk: false) if Qserver::CommitHook.defers?(job)

        identify(job, store(snapshot(job, timestamp)))
      rescue Qserver::Error => e
        log_failure(job, e) if quiet?(e) # ActiveJob reports nothing if it has waited for a commit itself
        raise translate(e)
      end

      # A worker could otherwise start a job before its records are visible.
      def defer(jobs, timestamps, bulk:)
        masking = Qserver::ArgumentMasking.new
        snapshots = jobs.zip(timestamps).map do |job, timestamp|
          snapshot(job, timestamp, masking: masking)
        rescue SerializationError => e
          raise unless e.cause.is_a?(URI::GID::MissingModelIdError) # the transaction may still save that record
        end
        jobs.each { |job| job.successfully_enqueued = true }

        Qserver::CommitHook.new(on_rollback: -> { drop(jobs) }) do |outages|
          kept = jobs.zip(snapshots, timestamps).reject { |job, _| Qserver::JobCopies.of(job)&.drop?(job) }
          next if kept.empty?

          results = attempt(kept.size, outages) do
            complete = kept.map { |job, taken, timestamp| taken || snapshot(job, timestamp) }
            bulk ? store_all(complete) : [store(complete.first)]
          end
          conclude(kept.map(&:first), results, bulk: bulk)
        end
      end

      # ActiveJob has already logged these jobs as enqueued.
      def drop(jobs)
        jobs.each do |job|
          job.successfully_enqueued = false
          job.logger&.info("qserver: #{job.class} #{job.job_id} was dropped: its transaction was rolled back")
        end
      end

      # Returns the block's results, or its error once for each job. A commit waits for an outage only once, however
      # many jobs it has.
      def attempt(count, outages)
        results = begin
          if outages[client]
            raise Qserver::UnavailableError, "nothing was sent, because an earlier job of the transaction met an outage"
          end

          yield
        rescue StandardError => e
          Array.new(count, e)
        end
        outages[client] = results.grep_v(Qserver::RefusedResendError).any?(Qserver::UnavailableError)
        results
      end

      # The caller has been told of a success, and a transaction can raise only one error, so each failure is also
      # reported. A refused retry always raises, or the worker would ack the job.
      def conclude(jobs, results, bulk:)
        record(jobs, results)
        failures = jobs.zip(results).select { |_, result| result.is_a?(StandardError) }
        return if failures.empty?

        failures.each { |job, cause| log_failure(job, cause) }
        error = bulk && results.any?(Qserver::Error) ? Qserver::BulkError.new(results) : results.first
        Qserver::ErrorReport.call(error, job_ids: failures.map { |job, _| job.job_id })
        raise error unless failures.all? { |job, cause| quiet?(cause) && job.executions.zero? }
      end

      def log_failure(job, error)
        job.logger&.error("qserver: #{job.class} #{job.job_id} was not enqueued: #{error.message}")
      end

      def store(snapshot)
        fields = message(snapshot)
        client.enqueue(fields[:queue], fields[:body], **fields.except(:queue, :body))
      rescue Qserver::Error => e
        late_copy?(snapshot, e) ? false : raise
      end

      def store_all(snapshots)
        client.enqueue_all(snapshots.map { |snapshot| message(snapshot) })
      rescue Qserver::BulkError => e
        e.results.zip(snapshots).map { |result, snapshot| late_copy?(snapshot, result) ? false : result }
      end

      # A batch can be canceled between the check of a member's reservation and the arrival of its retry.
      def late_copy?(snapshot, result)
        (result.is_a?(Qserver::BatchAbortedError) || result.is_a?(Qserver::NoBatchError)) &&
          snapshot.batching[:batch_retry]
      end

      def snapshot(job, timestamp, data = nil, masking: Qserver::ArgumentMasking.new)
        due = timestamp&.to_f
        delayed = !due.nil? && due > Time.now.to_f
        data ||= job.serialize # first, as in Solid Queue: it may add arguments that the concurrency key reads
        grouping = Qserver::JobGrouping.options(job, delayed: delayed)
        link = Qserver::BatchLink.of(job)
        data = link.embed(data) if link
        # A member may only add a key, and a retry's key is still taken by its original.
        grouping = grouping.except(:key) if link&.member && !grouping[:unique]
        unless grouping.empty?
          grouping = grouping.transform_values(&:dup)
          data = data.merge(Qserver::JobGrouping::FIELD => grouping)
        end

        # These options are not in the body, because they must not apply to a retry.
        if Qserver::RunCoalescing.name_of(job) && !delayed
          grouping = grouping.merge(Qserver::RunCoalescing.options(job, client))
        end
        Snapshot.new(job, queue(job), masking.generate(data, job.class), server_priority(job), due, grouping,
                     link&.options(job))
      end

      def message(snapshot)
        fields = { queue: snapshot.queue, body: snapshot.body, priority: snapshot.priority }
        fields.update(snapshot.batching) if snapshot.batching
        return fields if snapshot.due.nil? && snapshot.grouping.empty?

        delay = snapshot.due ? snapshot.due - Time.now.to_f : 0
        fields[:delay] = delay if delay.positive?
        fields[:priority] = [snapshot.priority, MAX_GROUP_PRIORITY].min if snapshot.grouping.key?(:group)
        fields.update(snapshot.grouping)
      end

      def identify(job, id)
        copies = Qserver::JobCopies.of(job)
        if id != false
          copies&.note_stored
        elsif copies&.original&.batch
          copies.drop(job, "its batch was canceled")
        else
          log_duplicate(job)
        end
        job.provider_job_id = (id.to_s if id)
      end

      def log_duplicate(job)
        name = Qserver::RunCoalescing.name_of(job)
        return job.logger&.warn("qserver: skipped a run of #{name}, because an earlier one is still waiting") if name

        job.logger&.info("qserver: #{job.class} #{job.job_id} was discarded: an unfinished job has its concurrency key")
      end

      def queue(job)
        name = job.queue_name.to_s
        return name if name == @valid_queue

        url = client.url
        begin
          url.stored_name(name)
          @valid_queue = -name
        rescue ArgumentError => e
          raise translate(Qserver::RefusedError.new(e.message))
        end
      end

      # Priorities are not shifted by default, so that they keep their order with stored jobs and other producers'
      # messages.
      def priority(job)
        offset = Integer(config.priority_offset || 0)
        return DEFAULT_PRIORITY if offset.zero? && job.priority.nil?

        zero = job.priority ? zero_priority(job) : DEFAULT_PRIORITY
        wanted = zero + Integer(job.priority || 0) + offset
        if wanted.negative? && !@warned
          @warned = true
          lowest = -zero - offset
          job.logger&.warn("qserver: priorities below #{lowest} are equal; raise config.qserver.priority_offset")
        end
        wanted.clamp(PRIORITIES)
      end

      # Returns the server's priority for a job with priority 0. In Solid Queue, that is a job without a priority.
      def zero_priority(job)
        case config.priority_order.to_s
        when "solid_queue" then return DEFAULT_PRIORITY
        when "" then warn_of_inversion(job) if Integer(job.priority).between?(0, DEFAULT_PRIORITY - 1)
        when "qserver" then nil
        else
          raise ArgumentError,
                "config.qserver.priority_order: expected :qserver or :solid_queue, not #{config.priority_order.inspect}"
        end
        0
      end

      def warn_of_inversion(job)
        return if @warned_of_inversion

        @warned_of_inversion = true
        job.logger&.warn("qserver: #{job.class} has priority #{job.priority}, so unlike in Solid Queue it overtakes " \
                         "jobs without a priority; set config.qserver.priority_order to :solid_queue, or to :qserver " \
                         "to keep this order")
      end

      def record(jobs, results)
        jobs.zip(results).count do |job, result|
          error = translate(result) if result.is_a?(StandardError)
          identify(job, result) unless error
          stored = error.nil? && result != false

          job.enqueue_error = error if job.respond_to?(:enqueue_error=)
          job.successfully_enqueued = stored if job.respond_to?(:successfully_enqueued=)
          stored
        end
      end

      def quiet?(error)
        !config.raise_on_refusal && error.is_a?(Qserver::RefusedError) && !error.is_a?(Qserver::AuthenticationError)
      end

      # Since version 7, ActiveJob rescues EnqueueError and makes perform_later return false.
      # Applications can tell its causes apart only by the message, so that of a full queue stays "it is full".
      def translate(error)
        return error unless quiet?(error)

        type = ActiveJob.const_defined?(:EnqueueError) ? EnqueueError : RuntimeError
        type.new(error.message.delete_suffix(" or paused"))
      end
    end
  end
end

require_relative "../../qserver/railtie" if defined?(Rails::Railtie)
