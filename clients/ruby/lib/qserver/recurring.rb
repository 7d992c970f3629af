# frozen_string_literal: true

require_relative "../active_job/queue_adapters/qserver_adapter"
require_relative "admin"
require_relative "recurring_job"

module Qserver
  # Makes the server's recurring jobs match config/recurring.yml. Any number of processes can do so at once.
  class Recurring
    Adapter = ActiveJob::QueueAdapters::QserverAdapter
    MAX_PAUSE = 60
    # The field of a stored body with the modification time of the file that it came from.
    WRITTEN = "qserver_file_time"
    private_constant :Adapter, :MAX_PAUSE, :WRITTEN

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
      @written = [(RecurringTask.path.mtime if RecurringTask.path.exist?), Time.now].compact.min.to_f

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
          update(worker: true)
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
    # the others. A deploy needs only the HTTP port, which may be all that it can reach. A worker also verifies that
    # port, and leaves newer tasks alone, because it may belong to the previous release.
    def update(worker: false)
      admin = Admin.new(@url, Adapter.config.admin, ca: Adapter.config.admin_ca)
      listed = admin.list("cron", "schedules").to_h { |job| [job["name"], job] }
      admin.verify do |error|
        raise error if worker && error.is_a?(UnavailableError)

        @log.call("cannot verify that the HTTP port belongs to #{@url}: #{error.message}")
      end

      stored = listed.select { |_, job| ours?(job) }
      @listed = true
      mention_unprefixed(listed.keys) unless @url.prefix.empty?

      differing = (@wanted.keys | stored.keys).reject { |name| same?(stored[name], @wanted[name]) }
      differing.reject! { |name| keep_newer?(name, stored[name]) } if worker
      refusals = differing.filter_map { |name| change(admin, name, @wanted[name]) }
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
               RecurringJob::OWNER => @owner, WRITTEN => @written, **RecurringJob.copy_of(job) }

      { "queue" => @url.stored_name(job.queue_name), "line" => task.line, "body" => JSON.generate(body),
        "priority" => RecurringJob.server_adapter.server_priority(job) }
    end

    # A later copy of the same file is no change.
    def same?(stored, wanted)
      return false unless stored && wanted

      fields = wanted.keys - ["body"]
      bodies = [stored, wanted].map { |job| JSON.parse(job["body"]).except(WRITTEN) }
      stored.slice(*fields) == wanted.slice(*fields) && bodies.uniq.one?
    end

    # Some image builders give every file the same time. A worker can then change a task, but not remove it.
    def keep_newer?(name, stored)
      written = stored && JSON.parse(stored["body"])[WRITTEN]
      return false unless written && (@wanted.key?(name) ? written > @written : written >= @written)

      @log.call("recurring job #{name} is kept, because it may come from a newer release: " \
                "to apply this worker's file, run bin/rails qserver:recurring")
      true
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
