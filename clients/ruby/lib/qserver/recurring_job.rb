# frozen_string_literal: true

require "active_job"
require_relative "../active_job/queue_adapters/qserver_adapter"
require_relative "give_back"
require_relative "recurring_backlog"
require_relative "recurring_task"

module Qserver
  # The trigger that the server enqueues when a task of config/recurring.yml is due. The worker runs the task's job in
  # its place if it can (see RecurringRun), and otherwise the trigger enqueues that job. It never holds a command, so no
  # message can supply code.
  class RecurringJob < ActiveJob::Base
    # This worker's file lacks the task.
    class UnknownTaskError < StandardError; end

    # The task is another application's. This is not retried with a new message, which would get this application's
    # prefix.
    class ForeignTaskError < StandardError; end

    # The field of a body that holds its owner.
    OWNER = "qserver_recurring"
    # The field with a copy of the task's job. A run that has failed falls back on it if its task is renamed or removed.
    COPY = "qserver_job"
    # The field by which resolve lets perform do so. It is never stored.
    FAILED_BEFORE = "qserver_failed_before"
    private_constant :COPY, :FAILED_BEFORE

    # During a deploy, a worker of the previous version can receive a new task.
    retry_on UnknownTaskError, wait: 30, attempts: 30

    class << self
      # Returns the adapter for the application's servers.
      def server_adapter # :nodoc:
        adapter = ActiveJob::Base.queue_adapter
        type = ActiveJob::QueueAdapters::QserverAdapter
        adapter.is_a?(type) ? adapter : type.new
      end

      # Returns the fields with which a trigger can do without its task. Secret arguments stay in the file.
      def copy_of(job) # :nodoc:
        return {} if job.is_a?(RecurringCommandJob) || (job.arguments.any? && !job.class.log_arguments)

        arguments = ActiveJob::Arguments.serialize(job.arguments)
        { COPY => { "class" => job.class.name, "args" => arguments, "priority" => job.priority } }
      rescue ActiveJob::SerializationError
        {} # each run reports this, which must not keep the other tasks from being stored
      end

      # Returns the URL of the application's servers.
      def url = server_adapter.client.url

      # Returns the name of this application and environment, such as shop:production.
      def owner
        application = ::Rails.application.class.module_parent_name.to_s.underscore
        [url.prefix + application, ::Rails.env, *ActiveJob::Base.queue_name_prefix.presence].join(":")
      end
    end

    def serialize = super.merge({ OWNER => @owner || RecurringJob.owner, COPY => @copy }.compact)

    def deserialize(data)
      super
      @owner = data[OWNER]
      @copy = data[COPY]
      @failed_before = data[FAILED_BEFORE]
      @in_line = data.key?(RecurringRun::FIELD) # the triggers of older gems have priority 0, and overtake the backlog
    end

    # Returns the serialized job that a worker executes for this trigger: the task's, or else the trigger's own data.
    # Returns nil if the run is skipped. A run that has failed before is never skipped.
    def resolve(data, message) # :nodoc:
      key = data.fetch("arguments").first
      @failed_before = message.attempt > 1 || !GiveBack.new(message.previous_error).earlier_error.empty?
      job = job_for(key)
      if !@failed_before && skip?(job)
        logger&.warn("qserver: skipped a run of the task #{key}, because the server has enqueued a later one")
        return
      end

      unchanged = data[RecurringRun::FIELD] == job.class.name && queue_name == job.queue_name
      return RecurringRun.serialize(job, message) if unchanged && RecurringRun.direct?(job)

      data.merge(FAILED_BEFORE => @failed_before)
    rescue UnknownTaskError, ForeignTaskError
      data # perform raises it again, where retry_on applies
    end

    def perform(key)
      job = job_for(key)
      RecurringRun.mark_waited(job) if @in_line
      # A concurrency limit holds back no trigger, so there it is their jobs that would pile up.
      RunCoalescing.mark(job, job_id) if RecurringBacklog.latest_only? && !JobGrouping.discards?(job)
      job.enqueue
      raise job.enqueue_error if job.try(:enqueue_error)
    end

    private

    # A new run does not use the copy, or a task that is removed from the file but not from the server would go on.
    def job_for(key)
      task(key).job
    rescue UnknownTaskError
      type = @copy["class"].safe_constantize if @failed_before && @copy
      raise unless type.is_a?(Class) && type < ActiveJob::Base

      job = type.new(*ActiveJob::Arguments.deserialize(@copy["args"]))
      job.queue_name = queue_name
      job.priority = @copy["priority"]
      job
    end

    # A discarding job would not have piled up, had it been enqueued when it was due. This message's job_id is its
    # recurring job's name.
    def skip?(job)
      return false unless RecurringBacklog.latest_only? || JobGrouping.discards?(job)

      RecurringBacklog.skip?(RecurringJob.url, job_id, provider_job_id.to_i) do |error|
        logger&.warn("qserver: cannot look up the latest run of #{job_id}, " \
                     "so earlier runs may start too: #{error.message}")
      end
    end

    # Applications often use the same keys, so a wildcard that matches another's queue could run the wrong task.
    def task(key)
      if @owner && @owner != RecurringJob.owner
        raise ForeignTaskError,
              "the task #{key} belongs to #{@owner}, not to #{RecurringJob.owner}: give each application its own " \
              "prefix, or after a rename, remove the old recurring job with qserver cron remove"
      end

      RecurringTask[key] || raise(UnknownTaskError, "#{RecurringTask.path} has no task #{key} for #{::Rails.env}")
    end
  end

  # Runs a task's command. As in Solid Queue, it can use the job's methods and return. Its constants are looked up at
  # the top level, so that this gem's Client or Worker do not hide the application's.
  class RecurringCommandJob < RecurringJob
    queue_as { "solid_queue_recurring" }

    def perform(key)
      command = task(key).command or raise UnknownTaskError, "the task #{key} no longer has a command"
      source = "-> { #{command}\n}"
      location = "#{RecurringTask.path}:#{key}"
      body = eval(source, TOPLEVEL_BINDING.dup, location) # rubocop:disable Security/Eval -- the application's code
      instance_exec(&body)
      nil
    end
  end
end
