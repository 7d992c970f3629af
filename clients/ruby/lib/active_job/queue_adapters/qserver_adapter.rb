# frozen_string_literal: true

require "active_job"
require_relative "../../qserver/client"
require_relative "../../qserver/job_grouping"
require_relative "../../qserver/sidekiq_options"

# These inherit from ActiveJob::Base, which must not load before the application is configured.
%i[RecurringJob RecurringCommandJob].each { |name| Qserver.autoload(name, File.expand_path("../../qserver/recurring_job", __dir__)) }

module ActiveJob
  module QueueAdapters
    # Stores ActiveJob's jobs in qserver: config.active_job.queue_adapter = :qserver
    class QserverAdapter < (defined?(AbstractAdapter) ? AbstractAdapter : Object)
      Config = Struct.new(:url, :priority_offset, :raise_on_refusal, :priority_order, :admin, :admin_ca, keyword_init: true)
      DEFAULT_PRIORITY = 1024
      PRIORITIES = (0..0xffff_ffff)
      MAX_GROUP_PRIORITY = 0xffff
      private_constant :DEFAULT_PRIORITY, :PRIORITIES, :MAX_GROUP_PRIORITY

      @config = Config.new(priority_offset: 0, raise_on_refusal: true)

      class << self
        # The settings of all instances; config.qserver in Rails.
        attr_reader :config
        # The worker that runs in this process, if any.
        attr_accessor :worker
      end

      attr_accessor :stopping

      # options are those of Qserver::Client, such as user, password, ca and timeout.
      def initialize(url = nil, **options)
        super()
        @url = url
        @options = options
      end

      # Created on first use, because Rails can create the adapter before an initializer sets the URL.
      def client = @client ||= Qserver::Client.new(Qserver::URL.with_server_variables(@url || config.url), **@options)

      # A worker could otherwise start the job before its records are visible.
      def enqueue_after_transaction_commit? = true

      # Tells continuable jobs to save their progress and return.
      def stopping?(_job = nil) = !!(stopping || QserverAdapter.worker&.stopping?)

      def enqueue(job) = enqueue_at(job, nil)

      def enqueue_at(job, timestamp)
        identify(job, store(job, timestamp, grouped: true))
      rescue Qserver::Error => e
        # After a commit, perform_later has already returned and ActiveJob reports nothing.
        job.logger&.error("qserver: #{job.class} #{job.job_id} was not enqueued: #{e.message}") if quiet?(e)
        raise translate(e)
      end

      # Returns the number of stored jobs. Each job records its own result, even if this raises.
      def enqueue_all(jobs)
        results = store_all(jobs, grouped: true)
        return record(jobs, results) if results.none?(Qserver::Error)

        again = jobs.each_index.select { |index| Qserver::JobGrouping.omit?(jobs[index], results[index]) }
        again.zip(store_all(again.map { |index| jobs[index] }, grouped: false)) { |index, result| results[index] = result }
        record(jobs, results).tap { raise Qserver::BulkError, results unless results.grep(Qserver::Error).all? { |error| quiet?(error) } }
      end

      # Stores a job that another backend has serialized, unchanged and without callbacks. Repeating the call with the same id stores
      # nothing within the queue's deduplication window. It always raises on a refusal, so that the caller keeps the original.
      def import(data, id:, at: nil)
        fields = message(ActiveJob::Base.deserialize(data), at, grouped: true, data: data)
        client.enqueue(fields[:queue], fields[:body], **fields.except(:queue, :body), dedup: "import-#{id}")
      end

      # Hides the password.
      def inspect = "#<#{self.class}>"

      private

      def config = QserverAdapter.config

      def store(job, timestamp, grouped:)
        fields = message(job, timestamp, grouped: grouped)
        client.enqueue(fields[:queue], fields[:body], **fields.except(:queue, :body))
      rescue Qserver::Error => e
        grouped && Qserver::JobGrouping.omit?(job, e) ? store(job, timestamp, grouped: false) : raise
      end

      def store_all(jobs, grouped:)
        client.enqueue_all(jobs.map { |job| message(job, job.scheduled_at, grouped: grouped) })
      rescue Qserver::BulkError => e
        e.results.dup
      end

      def message(job, timestamp, grouped:, data: nil)
        delay = timestamp ? timestamp.to_f - Time.now.to_f : 0
        grouping = grouped ? Qserver::JobGrouping.options(job, delayed: delay.positive?) : {}
        data ||= job.serialize
        data = data.merge(Qserver::JobGrouping::FIELD => grouping) unless grouping.empty?
        fields = { queue: queue(job), body: JSON.generate(data), priority: priority(job) }
        fields[:delay] = delay if delay.positive?
        grouping.empty? ? fields : fields.update(grouping, { priority: [fields[:priority], MAX_GROUP_PRIORITY].min })
      end

      def identify(job, id)
        job.logger&.info("qserver: #{job.class} #{job.job_id} was discarded: an unfinished job has its concurrency key") if id == false
        job.provider_job_id = (id.to_s if id)
      end

      def queue(job)
        name = job.queue_name.to_s
        return name if name == @valid_queue

        url = client.url
        begin
          url.stored_name(name)
          @valid_queue = -name
        rescue ArgumentError => e
          raise translate(Qserver::RefusedError.new(e.message))
        end
      end

      # Priorities are not shifted by default, so that they keep their order with stored jobs and other producers' messages.
      def priority(job)
        offset = Integer(config.priority_offset || 0)
        return DEFAULT_PRIORITY if offset.zero? && job.priority.nil?

        zero = job.priority ? zero_priority(job) : DEFAULT_PRIORITY
        wanted = zero + Integer(job.priority || 0) + offset
        if wanted.negative? && !@warned
          @warned = true
          job.logger&.warn("qserver: priorities below #{-zero - offset} are equal; raise config.qserver.priority_offset")
        end
        wanted.clamp(PRIORITIES)
      end

      # Returns the server's priority for a job with priority 0. In Solid Queue, that is a job without a priority.
      def zero_priority(job)
        case config.priority_order.to_s
        when "solid_queue" then return DEFAULT_PRIORITY
        when "" then warn_of_inversion(job) if Integer(job.priority).between?(0, DEFAULT_PRIORITY - 1)
        when "qserver" then nil
        else raise ArgumentError, "config.qserver.priority_order: expected :qserver or :solid_queue, not #{config.priority_order.inspect}"
        end
        0
      end

      def warn_of_inversion(job)
        return if @warned_of_inversion

        @warned_of_inversion = true
        job.logger&.warn("qserver: #{job.class} has priority #{job.priority}, so unlike in Solid Queue it overtakes jobs without a " \
                         "priority; set config.qserver.priority_order to :solid_queue, or to :qserver to keep this order")
      end

      def record(jobs, results)
        jobs.zip(results).count do |job, result|
          error = translate(result) if result.is_a?(Qserver::Error)
          identify(job, result) unless error
          stored = error.nil? && result != false
          job.enqueue_error = error if job.respond_to?(:enqueue_error=)
          job.successfully_enqueued = stored if job.respond_to?(:successfully_enqueued=)
          stored
        end
      end

      def quiet?(error) = !config.raise_on_refusal && error.is_a?(Qserver::RefusedError) && !error.is_a?(Qserver::AuthenticationError)

      # Since version 7, ActiveJob rescues EnqueueError and makes perform_later return false.
      # Applications can tell its causes apart only by the message, so that of a full queue stays "it is full".
      def translate(error)
        return error unless quiet?(error)

        (ActiveJob.const_defined?(:EnqueueError) ? EnqueueError : RuntimeError).new(error.message.delete_suffix(" or paused"))
      end
    end
  end
end

require_relative "../../qserver/railtie" if defined?(Rails::Railtie)
