# frozen_string_literal: true

require "concurrent/map"
require "concurrent/set"
require_relative "concurrency_controls"
require_relative "protocol"
require_relative "run_coalescing"

module Qserver
  # Chooses the group, limit and key of an ActiveJob job.
  module JobGrouping
    # The field of a job's body that holds these options for its retries.
    FIELD = "qserver"

    @warnings = Concurrent::Set.new
    @first_queues = Concurrent::Map.new # by the group of limits_concurrency, or else by class name

    class << self
      # Returns options for Client#enqueue.
      def options(job, delayed:)
        running = Thread.current.thread_variable_get(:qserver_execution)
        return of_retry(job, running) if running&.job_id == job.job_id && running.grouping

        return {} unless grouped?(job) && load_arguments(job)

        name = job.concurrency_key if limited?(job)
        options = name.present? ? limited(job, name, delayed) : shared(job)
        check_priority(job) unless options.empty?
        options
      end

      # Returns whether the job is dropped while another has its concurrency key.
      def discards?(job)
        limited?(job) && job.try(:concurrency_on_conflict).to_s == "discard" && (job.concurrency_limit || 1) == 1
      end

      # Returns whether the job's class can give it a group.
      def grouped?(job)
        return true if limited?(job) || job.respond_to?(:qserver_group, true)

        if job.respond_to?(:qserver_group_limit, true)
          warn_once(job, "qserver_group_limit has no effect without qserver_group")
        end
        false
      end

      private

      def solid_queue? = !!defined?(::SolidQueue::Engine)

      # Without Solid Queue, a class may have a concurrency_key for its own purposes. This runs for every job, and try
      # is slow.
      def limited?(job)
        type = job.class
        return false unless type.respond_to?(:concurrency_key)

        declared = type.respond_to?(:concurrency_on_conflict) && type.concurrency_on_conflict
        return false unless declared || solid_queue?

        !!type.concurrency_key
      end

      # A job from ActiveJob::Base.deserialize has no arguments until it runs. If they are gone, it needs no group to
      # fail. The cause can also be temporary, so it is logged.
      def load_arguments(job)
        job.send(:deserialize_arguments_if_needed)
        true
      rescue ActiveJob::DeserializationError => e
        job.logger&.warn("qserver: #{job.class} #{job.job_id} has no group or concurrency limit: #{e.message}")
        false
      end

      def warn_once(job, text)
        message = "qserver: #{job.class}: #{text}"
        job.logger&.warn(message) if @warnings.add?(message)
      end

      def check_priority(job)
        return unless job.priority

        warn_once(job, "priority orders only the jobs with the same concurrency key or group; " \
                       "give urgent jobs their own queue")
      end

      def check_queue(job)
        group = job.class.concurrency_group
        group = job.class if group.nil? || group.is_a?(Proc)
        first = @first_queues.compute_if_absent(group.to_s) { job.queue_name }
        return if first == job.queue_name

        warn_once(job, "unlike in Solid Queue, limits_concurrency applies in each queue separately")
      end

      # The failing job still holds its key, so a unique retry would be dropped. In another queue, the key may be
      # another job's.
      def of_retry(job, running)
        kept = job.queue_name == running.queue ? %i[group group_limit key] : %i[group group_limit]
        running.grouping.transform_keys(&:to_sym).slice(*kept)
      end

      # As in Solid Queue, a job that is scheduled for later displaces no other, so a job can schedule its own next run.
      def limited(job, name, delayed)
        check_queue(job)
        options = { group: name, group_limit: job.concurrency_limit || 1 }
        return options unless job.try(:concurrency_on_conflict).to_s == "discard"

        unless options[:group_limit] == 1 # only the Solid Queue gem accepts this declaration
          warn_once(job, "on_conflict: :discard requires to: 1, so jobs over the limit wait instead")
          return options
        end

        warn_once(job, "unlike in Solid Queue, a job with wait: is never discarded") if delayed
        delayed || job.executions.positive? ? options : { **options, key: name, unique: true }
      end

      def shared(job)
        name = hook(job, :qserver_group)
        name = "#{name.class.name}/#{name.id}" if defined?(::ActiveRecord::Base) && name.is_a?(::ActiveRecord::Base)
        name.to_s.empty? ? {} : { group: name.to_s, group_limit: hook(job, :qserver_group_limit) }.compact
      end

      # Unlike try, this calls private methods too.
      def hook(job, name) = (job.send(name) if job.respond_to?(name, true))
    end
  end
end
