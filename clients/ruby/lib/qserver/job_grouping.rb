# frozen_string_literal: true

require_relative "concurrency_controls"

module Qserver
  # Chooses the group, limit and key of an ActiveJob job.
  module JobGrouping
    # The field of a job's body that holds these options for its retries.
    FIELD = "qserver"

    class << self
      # Returns options for Client#enqueue.
      def options(job, delayed:)
        running = Thread.current.thread_variable_get(:qserver_execution)
        return of_retry(job, running) if running&.job_id == job.job_id && running.grouping

        name = job.concurrency_key if job.class.try(:concurrency_key)
        options = name.present? ? limited(job, name, delayed) : shared(job)
        return options unless options[:group_limit].to_s == "ordered"

        raise ArgumentError, "#{job.class}: expected a number as the group's limit: ActiveJob retries with a new message, so it " \
                             "cannot keep a group ordered"
      end

      private

      # The failing job still holds its key, so a unique retry would be dropped. In another queue, the key may be another job's.
      def of_retry(job, running)
        running.grouping.transform_keys(&:to_sym).slice(:group, :group_limit, *(:key if job.queue_name == running.queue))
      end

      # As in Solid Queue, a job that is scheduled for later displaces no other, so a job can schedule its own next run.
      def limited(job, name, delayed)
        options = { group: name, group_limit: job.concurrency_limit || 1 }
        return options unless job.try(:concurrency_on_conflict).to_s == "discard"
        raise ArgumentError, "#{job.class}: expected to: 1 with on_conflict: :discard" unless options[:group_limit] == 1

        delayed || job.executions.positive? ? options : { **options, key: name, unique: true }
      end

      def shared(job)
        name = job.try(:qserver_group)
        name = "#{name.class.name}/#{name.id}" if defined?(::ActiveRecord::Base) && name.is_a?(::ActiveRecord::Base)
        name.to_s.empty? ? {} : { group: name.to_s, group_limit: job.try(:qserver_group_limit) }.compact
      end
    end
  end
end
