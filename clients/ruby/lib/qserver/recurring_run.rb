# frozen_string_literal: true

require "active_support/core_ext/digest/uuid"
require "time"
require_relative "job_grouping"

module Qserver
  # Lets the delivery of a recurring task's trigger be the run itself. A run then costs what any other job costs: one
  # turn among the queue's groups, one slot of max_reserved and one token of its rate.
  module RecurringRun
    # The field of such a trigger that names the task's job class. The server lists the message under that class.
    # It is null if the job needs its own message. An older worker ignores it, and always enqueues the job.
    FIELD = "qserver_class"
    # These files add an enqueue callback to every job, which only measures the enqueue.
    TRACERS = %w[/sentry/rails/railtie.rb /new_relic/agent/instrumentation/active_job.rb].freeze
    private_constant :TRACERS

    class << self
      # Returns whether the job can do without a message of its own. A trigger has no group. It can also be delivered
      # again, so an enqueue callback that takes a lock would find its own lock, and drop the retry.
      def direct?(job)
        return false if job.scheduled_at || JobGrouping.grouped?(job) || hooks_enqueue?(job)

        job.queue_adapter.equal?(ActiveJob::Base.queue_adapter)
      end

      # Returns the serialized job, as if it had been enqueued instead of the trigger. Each attempt has the same job ID.
      def serialize(job, trigger)
        enqueued = Time.at(Rational(trigger.enqueued_ms, 1000)).utc.iso8601(9)
        job.job_id = Digest::UUID.uuid_v5(Digest::UUID::URL_NAMESPACE, "#{trigger.queue}/#{trigger.id}/#{enqueued}")
        JSON.parse(JSON.generate(job.serialize)).merge("enqueued_at" => enqueued, "provider_job_id" => trigger.id.to_s)
      end

      # Marks a job that its trigger enqueues. The trigger has waited for the backlog, so the job goes ahead of it.
      def mark_waited(job) = job.instance_variable_set(:@qserver_waited, true)

      def waited?(job) = job.instance_variable_defined?(:@qserver_waited)

      private

      # Returns whether any code but that of ActiveJob or a tracer takes part in the job's enqueue.
      def hooks_enqueue?(job)
        active_job = File.dirname(ActiveJob.method(:gem_version).source_location.first)
        # In Rails 6.1, the filter of a block is only its ID.
        callbacks = job._enqueue_callbacks.map { |callback| callback.try(:raw_filter) || callback.filter }
        enqueue = job.method(:enqueue)
        enqueue = enqueue.super_method if enqueue.owner.name == "Qserver::BatchBlock::Enqueue"
        files = [enqueue, *callbacks].map { |hook| hook.try(:source_location)&.first.to_s }
        !files.all? { |file| file.start_with?(active_job) || file.end_with?(*TRACERS) }
      end
    end
  end
end
