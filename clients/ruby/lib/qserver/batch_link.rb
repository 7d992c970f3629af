# frozen_string_literal: true

require_relative "job_copies"

module Qserver
  # Ties an ActiveJob job to the Batch of which it is a member or a callback, and carries that in the job's body.
  class BatchLink
    FIELD = "qserver_batch"

    # The methods of every job. The Solid Queue gem or the application may define or delegate them too, and then gets
    # every call that has arguments or a block, or whose job is outside a batch.
    module Accessors
      def batch(*arguments, **options)
        return super if block_given? || !(arguments.empty? && options.empty?)

        BatchLink.of(self)&.batch || (super if defined?(super) || respond_to_missing?(:batch, true))
      end

      def batch_id(*arguments, **options)
        return super if block_given? || !(arguments.empty? && options.empty?)

        link = BatchLink.of(self)
        return link.batch.id if link&.member

        super if defined?(super) || respond_to_missing?(:batch_id, true)
      end
    end

    class << self
      # Returns the job's link, or nil.
      def of(job)
        execution = Thread.current.thread_variable_get(:qserver_execution)
        return execution.batch_link if execution && execution.job_id == job.job_id

        job.instance_variable_get(:@qserver_batch_link)
      end

      # Undoes embed in data, and returns the link of a delivered message, or nil. Only the server knows whether the
      # message is still a member: a dead letter can be redriven after its batch has finished.
      def extract(data, message, copies = nil)
        fields = data.delete(FIELD)
        return unless fields || message.batch

        data["scheduled_at"] = fields["scheduled_at"] if fields
        new(Batch.delivered(fields || {}, message, copies), member: !message.batch.nil?)
      end

      def detach(job) = job.instance_variable_set(:@qserver_batch_link, nil)
    end

    # block is the BatchBlock in which the job was enqueued, if any.
    attr_reader :batch, :member, :block

    def initialize(batch, member:, block: nil, dedup: nil)
      @batch = batch
      @member = member
      @block = block
      @dedup = dedup
    end

    def attach(job) = job.instance_variable_set(:@qserver_batch_link, self)

    # Returns the serialized job with its batch. The gem of 2.0 stores and reads scheduled_at only in that field.
    def embed(data)
      data.merge(FIELD => batch.fields(member: member).merge("scheduled_at" => data["scheduled_at"]).compact)
    end

    # Returns the job's options for Client#enqueue.
    def options(job)
      return { dedup: @dedup } unless member

      copies = JobCopies.of(job)
      copies ? { batch: batch.id, batch_retry: true, dedup: copies.next_dedup } : { batch: batch.id }
    end
  end
end

ActiveSupport.on_load(:active_job) { prepend Qserver::BatchLink::Accessors }
