# frozen_string_literal: true

require "active_job"
require_relative "recurring_task"

module Qserver
  # The message that the server enqueues when a task of config/recurring.yml is due. It enqueues the task's job, which thereby gets
  # its own ID and passes through its callbacks and concurrency limits. It holds only the task's key, so no message can supply code.
  class RecurringJob < ActiveJob::Base
    # This worker's file lacks the task.
    class UnknownTaskError < StandardError; end

    # During a deploy, a worker of the previous version can receive a new task.
    retry_on UnknownTaskError, wait: 30, attempts: 30

    def perform(key)
      job = task(key).job
      job.enqueue
      raise job.enqueue_error if job.try(:enqueue_error)
    end

    private

    def task(key) = RecurringTask[key] || raise(UnknownTaskError, "#{RecurringTask.path} has no task #{key} for #{::Rails.env}")
  end

  # Runs a task's command, in the same queue as Solid Queue does.
  class RecurringCommandJob < RecurringJob
    queue_as { "solid_queue_recurring" }

    def perform(key)
      command = task(key).command or raise UnknownTaskError, "the task #{key} no longer has a command"
      eval(command, TOPLEVEL_BINDING.dup, "#{RecurringTask.path}:#{key}") # rubocop:disable Security/Eval -- from the application's file
      nil
    end
  end
end
