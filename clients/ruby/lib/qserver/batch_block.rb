# frozen_string_literal: true

module Qserver
  # One call of Batch#enqueue. It collects the jobs that the block enqueues, and sends them in bulk, but never during a
  # database transaction. If the batch is left with only some of those jobs, it is aborted.
  class BatchBlock
    SIZE = 1000 # jobs that are sent together
    # serialize is a proc that returns the snapshot, for a job whose records had no ID yet. states are those of its
    # transactions, because Active Record skips after_rollback once a record's callback has raised.
    Entry = Struct.new(:job, :snapshot, :serialize, :states)
    private_constant :SIZE, :Entry

    # Jobs are claimed before they reach the adapter, because they may have another one, or Rails may postpone them.
    module Enqueue
      def enqueue(...)
        BatchBlock.claim(self)
        super
      end
    end

    # Does the same for bulk enqueues.
    module EnqueueAll
      def perform_all_later(*jobs)
        jobs.flatten.each { |job| BatchBlock.claim(job) }
        super
      end
    end

    def self.current = ActiveSupport::IsolatedExecutionState[:qserver_batch_block]

    # Outside a block, it removes the claim of the same instance's earlier enqueue.
    def self.claim(job)
      return current.claim(job) if current

      BatchLink.detach(job) if BatchLink.of(job)&.block
    end

    attr_reader :batch

    # opening is a BatchOpening that the caller holds, or nil if the block adds to an existing batch.
    def initialize(batch, opening)
      @batch = batch
      @opening = opening
      @link = BatchLink.new(batch, member: true, block: self)
      @masking = ArgumentMasking.new
      @entries = []
      @incomplete = false
      @stored = false # or possibly stored
      @ended = false

      # Rails adds its own wrappers when ActiveRecord::Base loads, and they must be inside these.
      ::ActiveRecord.const_get(:Base) if defined?(::ActiveRecord::Base)
      ActiveJob::Base.include(Enqueue)
      ActiveJob.singleton_class.prepend(EnqueueAll)
    end

    def run
      outer = BatchBlock.current
      begin
        ActiveSupport::IsolatedExecutionState[:qserver_batch_block] = self
        yield
        returned = true
      ensure
        ActiveSupport::IsolatedExecutionState[:qserver_batch_block] = outer
        conclude(failed: true) unless returned
      end

      transactions.empty? ? finish : CommitHook.new(on_rollback: -> { conclude(failed: true) }) { finish }
    end

    # Makes the adapter pass the job to add. The running job's own retry stays where that job is.
    def claim(job)
      return if JobCopies.of(job)

      noting_failure { Batch.check_adapter(job) }
      @batch.place(job.queue_name)
      @link.attach(job)
    end

    # The block receives an ArgumentMasking, and returns the job's snapshot.
    def add(job, &serialize)
      return drop(job) if @ended

      noting_failure do
        flush if flush_due? && transactions.empty?
        @entries << Entry.new(job, early_snapshot(serialize), serialize, transactions.map(&:state))
        job.successfully_enqueued = true
      end
    end

    def inspect = "#<#{self.class}>"

    private

    def transactions
      defined?(::ActiveRecord.all_open_transactions) ? ::ActiveRecord.all_open_transactions : []
    end

    def flush_due? = @entries.size >= SIZE || (@entries.any? && !!@opening&.needs_members?)

    # The application may rescue the error, and go on.
    def noting_failure
      yield
      returned = true
    ensure
      @incomplete = true unless returned
    end

    # Returns nil if the transaction may still save one of the job's records.
    def early_snapshot(serialize)
      serialize.call(@masking)
    rescue ActiveJob::SerializationError => e
      raise unless transactions.any? && e.cause.is_a?(URI::GID::MissingModelIdError)
    end

    def finish
      flush
      returned = true
    ensure
      conclude(failed: !returned)
    end

    def flush
      dropped, @entries = @entries.partition { |entry| entry.states.any? { _1.rolledback? || _1.invalidated? } }
      @incomplete = true if dropped.any?
      dropped.each { |entry| drop(entry.job) }
      @entries.each { |entry| entry.snapshot ||= entry.serialize.call(@masking) }

      @opening&.open
      @entries.each { |entry| drop(entry.job, "its batch was canceled") }.clear if @opening && @batch.canceled_here?
      until @entries.empty?
        @batch.check_joinable if !@opening || @batch.replaced?
        store(@entries.shift(SIZE))
      end
    end

    def store(entries)
      stored_before = @stored
      @stored = true
      Batch.adapter.store_members(entries.map(&:snapshot))
    rescue BulkError => e
      @stored = stored_before if e.results.all? { |result| result == false || result.is_a?(RefusedError) }
      raise unless e.results.any?(NoBatchError) || e.results.any?(BatchAbortedError)

      raise Batch::AlreadyFinished, "batch #{@batch.id} has finished or was canceled, so no job can join it"
    end

    # failed means that the caller sees an error or a rollback. If nothing was stored, it can repeat the whole call.
    def conclude(failed:)
      return if @ended

      @ended = true
      @entries.each { |entry| drop(entry.job) }.clear
      if @opening
        @opening.release(complete: !failed && !@incomplete)
      elsif failed
        @batch.abort if @stored
      elsif @incomplete && !@batch.abort
        raise UnavailableError, "batch #{@batch.id} lacks some of this block's jobs, and could not be aborted"
      end
      @batch.reload
    end

    # ActiveJob has already logged the job as enqueued.
    def drop(job, reason = "its batch's block or transaction has failed")
      job.successfully_enqueued = false
      job.logger&.info("qserver: #{job.class} #{job.job_id} was dropped: #{reason}")
    end
  end
end
