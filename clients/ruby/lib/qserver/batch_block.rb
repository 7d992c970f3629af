# frozen_string_literal: true

module Qserver
  # One call of Batch#enqueue. It collects the jobs that the block enqueues, and sends them in bulk, but never during a
  # database transaction. If the batch is left with only some of those jobs, it is aborted.
  class BatchBlock
    SIZE = 1000 # jobs that are sent together
    # serialize is a proc that returns the snapshot, for a job whose records had no ID yet.
    Entry = Struct.new(:job, :snapshot, :serialize)
    private_constant :SIZE, :Entry

    # Jobs are claimed before they reach the adapter, because Rails may postpone that until the block has ended.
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
      @rolled_back = {}.compare_by_identity # jobs
      @incomplete = false
      @sent = false
      @rails_defers = false
      @ended = false

      # By now, Rails has added its own wrappers, which must be inside these.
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
        conclude(complete: false) unless returned
      end

      transactions.empty? ? finish : finish_after_commit
    end

    # Makes the adapter pass the job to add. The running job's own retry stays where that job is.
    def claim(job)
      return if JobCopies.of(job)

      noting_failure { Batch.check_adapter(job) }
      @batch.place(job.queue_name)
      @link.attach(job)

      transactions.each do |transaction|
        @rails_defers ||= [true, :always].include?(job.class.enqueue_after_transaction_commit)
        transaction.after_rollback { @incomplete = @rolled_back[job] = true }
      end
    end

    # The block receives an ArgumentMasking, and returns the job's snapshot.
    def add(job, &serialize)
      return drop(job) if @ended

      noting_failure do
        flush if @entries.size >= SIZE && transactions.empty?
        @entries << Entry.new(job, early_snapshot(serialize), serialize)
        job.successfully_enqueued = true
      end
    end

    def inspect = "#<#{self.class}>"

    private

    def transactions
      return [] unless defined?(::ActiveRecord.all_open_transactions) && !::ActiveRecord.autoload?(:Base)

      ::ActiveRecord.all_open_transactions
    end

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

    # A CommitHook runs even after a commit callback has raised, but before the enqueues that Rails has postponed.
    def finish_after_commit
      CommitHook.new(on_rollback: -> { conclude(complete: false) }) { finish unless @rails_defers }
      ::ActiveRecord.after_all_transactions_commit { finish } if @rails_defers
    end

    def finish
      noting_failure { flush }
    ensure
      conclude(complete: !@incomplete)
    end

    def flush
      dropped, @entries = @entries.partition { |entry| @rolled_back.key?(entry.job) }
      dropped.each { |entry| drop(entry.job) }
      @entries.each { |entry| entry.snapshot ||= entry.serialize.call(@masking) }

      @opening&.open
      store(@entries.shift(SIZE)) until @entries.empty?
    end

    def store(entries)
      @sent = true
      Batch.adapter.store_members(entries.map(&:snapshot))
    rescue BulkError => e
      raise unless e.results.any?(NoBatchError)

      raise Batch::AlreadyFinished, "batch #{@batch.id} has finished, so no job can join it"
    end

    def conclude(complete:)
      return if @ended

      @ended = true
      @entries.each { |entry| drop(entry.job) }.clear
      if @opening
        @opening.release(complete: complete)
      elsif @sent && !complete
        @batch.abort
      end
      @batch.reload
    end

    # ActiveJob has already logged the job as enqueued.
    def drop(job)
      job.successfully_enqueued = false
      job.logger&.info("qserver: #{job.class} #{job.job_id} was dropped: its batch's block or transaction has failed")
    end
  end
end
