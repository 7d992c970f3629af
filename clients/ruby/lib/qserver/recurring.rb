# frozen_string_literal: true

require_relative "../active_job/queue_adapters/qserver_adapter"
require_relative "admin"
require_relative "recurring_job"

module Qserver
  # Makes the server's recurring jobs match config/recurring.yml. Any number of processes can do so at once.
  class Recurring
    Adapter = ActiveJob::QueueAdapters::QserverAdapter
    MAX_PAUSE = 60
    private_constant :Adapter, :MAX_PAUSE

    # Returns nil if a worker has nothing to do. queues are its names and patterns. The block receives warnings and
    # progress.
    def self.prepare(queues:, &log)
      return if RecurringTask.skip? || !RecurringTask.file?

      new(&log).tap { |recurring| recurring.check_queues(queues) }
    end

    # Reads the file without contacting the server. Raises ArgumentError with a line for each invalid task.
    def initialize(&log)
      RecurringBacklog.latest_only? # an invalid setting should stop the start, instead of failing each run
      @log = log
      @url = RecurringJob.url
      @owner = RecurringJob.owner

      problems = []
      @wanted = RecurringTask.load(&log).each_with_object({}) do |task, wanted|
        wanted[name(task)] = definition(task)
      rescue ArgumentError => e
        problems << task.explain(e.message)
      end
      raise ArgumentError, problems.join("\n") if problems.any?
    end

    # Warns about the tasks' queues that match none of the names and patterns.
    def check_queues(patterns)
      @wanted.values.map { |job| @url.unprefixed(job["queue"]) }.uniq.each do |queue|
        next if patterns.any? { |pattern| pattern.end_with?("*") ? queue.start_with?(pattern.chop) : pattern == queue }

        @log.call("recurring tasks use the queue #{queue}, which this worker does not read")
      end
    end

    # Updates the server in a thread, which it returns. The thread logs errors, and keeps trying while the server is
    # unavailable.
    def start
      Thread.new do
        pause = 0.5
        begin
          update(strict: true)
          @log.call("the server's recurring jobs are now up to date") if @reported
        rescue StandardError => e
          # The file that Rails generates has no task to store, and should work without access to the HTTP port.
          next if @wanted.empty? && !@listed

          again = e.is_a?(UnavailableError)
          report(e, again)
          next unless again

          pause = [pause * 2, MAX_PAUSE].min
          sleep pause
          retry
        end
      end
    end

    # Stores the tasks that differ, and removes those that the file no longer has. One refused change does not prevent
    # the others. Unless strict, it needs only the HTTP port, which may be all that a deploy can reach.
    def update(strict: false)
      admin = Admin.new(@url, Adapter.config.admin, ca: Adapter.config.admin_ca)
      listed = admin.list("cron", "schedules").to_h { |job| [job["name"], job] }
      admin.verify do |error|
        raise error if strict && error.is_a?(UnavailableError)

        @log.call("cannot verify that the HTTP port belongs to #{@url}: #{error.message}")
      end

      stored = listed.select { |_, job| ours?(job) }
      @listed = true
      mention_unprefixed(listed.keys) unless @url.prefix.empty?

      changed = @wanted.reject { |name, job| stored[name]&.slice(*job.keys) == job }
      removed = stored.keys - @wanted.keys
      refusals = changed.filter_map { |name, job| change(admin, name, job) }
      refusals += removed.filter_map { |name| change(admin, name, nil) }
      raise refusals.first.class, refusals.map(&:message).join("\n") if refusals.any?
    end

    private

    def name(task) = "#{@owner}:#{task.key}".gsub(/[\x00-\x20\x7f%]/) { |character| format("%%%02X", character.ord) }

    # The trigger waits where its job would. If it overtook the queue's jobs, frequent triggers could take every turn.
    def definition(task)
      job = task.job
      direct_class = job.class.name if RecurringRun.direct?(job)
      body = { job_class: RecurringJob.name, RecurringRun::FIELD => direct_class, job_id: name(task),
               queue_name: job.queue_name, arguments: [task.key], executions: 0, exception_executions: {},
               RecurringJob::OWNER => @owner, **RecurringJob.copy_of(job) }

      { "queue" => @url.stored_name(job.queue_name), "line" => task.line, "body" => JSON.generate(body),
        "priority" => RecurringJob.server_adapter.server_priority(job) }
    end

    # They may instead belong to another deployment of the application, so they are not removed.
    def mention_unprefixed(names)
      (@wanted.keys.map { |name| name.delete_prefix(@url.prefix) } & names).each do |name|
        @log.call("recurring job #{name} also exists, without the prefix: if this application stored it, " \
                  "remove it with qserver cron remove, or the task runs twice")
      end
    end

    # Jobs with another owner, or none, are never removed.
    def ours?(job)
      body = JSON.parse(job["body"].to_s)
      body.is_a?(Hash) && body[RecurringJob::OWNER] == @owner
    rescue JSON::ParserError
      false
    end

    # Stores the job, or removes it if it is nil. Returns the server's refusal, if any.
    def change(admin, name, job)
      admin.request(job ? "PUT" : "DELETE", "cron/#{ERB::Util.url_encode(name)}", job)
      @log.call(job ? "recurring job #{name} is scheduled: #{job["line"]}" : "recurring job #{name} is removed")
      nil
    rescue RefusedError => e
      e.exception("#{name}: #{e.message}")
    end

    def report(error, again)
      return if @reported == error.message

      @reported = error.message
      advice = again ? "retrying" : "fix this and restart, or run bin/rails qserver:recurring and pass --skip-recurring"
      @log.call("the server's recurring jobs are NOT updated (#{advice}): #{error.message}")
      ::Rails.error.report(error, handled: true) if ::Rails.respond_to?(:error)
    end
  end
end
