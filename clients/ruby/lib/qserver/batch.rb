# frozen_string_literal: true

require "active_support/core_ext/hash/indifferent_access"
require "active_support/json"
require_relative "../active_job/queue_adapters/qserver_adapter"
require_relative "batch_block"
require_relative "batch_opening"

module Qserver
  # A set of ActiveJob jobs, with callbacks that run once all have ended. It has the API of SolidQueue::Batch, except
  # for the methods of Active Record.
  class Batch
    # Jobs were added to a batch that has finished.
    class AlreadyFinished < StandardError; end

    # The call needs something that Solid Queue's batches have, and qserver's do not.
    class Unsupported < StandardError; end

    Adapter = ActiveJob::QueueAdapters::QserverAdapter
    # Members carry a description and metadata up to this size, so that their workers need no permission to read the
    # batch's callback.
    MAX_CARRIED_BYTES = 1024
    IDLE_TIMES = (1..(30 * 86_400)) # seconds that the server accepts
    DEFAULT_IDLE = 3600 # the server's
    QUERIES = %i[all where exists? count first last order pluck find_each create create! destroy_all delete_all
                 finished unfinished succeeded failed enqueued].freeze
    RECORD_METHODS = %i[jobs enqueued_at update update! save save! destroy destroy!].freeze
    # What SolidQueue::Batch has besides these and the methods of ActiveRecord::Base.
    MODEL_METHODS = /\A(new|find_by_\w+!?|clearable|clear_finished_in_batches|empty_executions|wrap_in_batch_context|
                        on_(success|failure|finish)=?|(description|metadata)=|active_job_batch_id|batch_executions|
                        check_completion|updated_at)\z/x
    private_constant :Adapter, :MAX_CARRIED_BYTES, :IDLE_TIMES, :DEFAULT_IDLE, :QUERIES, :RECORD_METHODS, :MODEL_METHODS

    class << self
      private :new

      # Returns a new batch of the jobs that the block enqueues. A callback is a job class or a job. Further keywords
      # are metadata. It raises BatchExistsError if an unfinished batch has the same name and callback queue. The new
      # batch is independent of any in whose block or member the caller runs.
      def enqueue(name: nil, description: nil, on_success: nil, on_failure: nil, on_finish: nil, metadata: nil, **more,
                  &block)
        raise Unsupported, "batches require Rails 7.2 or later" if ActiveJob.gem_version < Gem::Version.new("7.2")

        callbacks = { "on_finish" => on_finish, "on_success" => on_success, "on_failure" => on_failure }.compact_blank
        metadata = metadata.to_h.merge(more, { name: name }.compact) # in Solid Queue, name is metadata
        batch = new(nil, { "description" => description, "metadata" => metadata }.as_json.compact_blank)
        jobs = callbacks.transform_values { |job| job.is_a?(Class) ? job.new : job }
        batch.prepare(name, jobs, idle: idle_time(more[:idle]))
        batch.enqueue(&block)
      end

      # Returns the unfinished batch with this ID, or raises NoBatchError.
      def find(id) = find_by(id: id) || raise(NoBatchError, "batch #{id}: it has finished, or was never opened")

      # Like find, but returns nil.
      def find_by(id: nil, **others)
        raise Unsupported, "a batch can be found only by its ID, not by #{others.keys.join(", ")}" if others.any?
        return if id.nil?

        batch = new(id, nil)
        batch unless batch.finished?
      end

      def current_batch_id = BatchBlock.current&.batch&.id

      QUERIES.each do |name|
        define_method(name) { |*| raise Unsupported, "#{self}.#{name}: batches are not records; use enqueue or find" }
      end

      # Returns the batch of a reserved message, whose body has these fields. copies is its JobCopies.
      def delivered(fields, message, copies) # :nodoc:
        return new(message.batch, fields["details"], member: copies) if message.batch

        result = message.batch_result || (BatchStatus.from_json(fields["result"]) if fields["result"])
        finished_ms = message.batch_result ? message.enqueued_ms : fields["finished_ms"]
        new(fields["id"], fields["details"], finished: true, result: result, finished_ms: finished_ms)
      end

      # Returns the adapter for the application's servers.
      def adapter # :nodoc:
        default = ActiveJob::Base.queue_adapter
        default.is_a?(Adapter) ? default : (@adapter ||= Adapter.new)
      end

      def check_adapter(job) # :nodoc:
        ours = adapter.client.url
        theirs = job.queue_adapter.client.url if job.queue_adapter.is_a?(Adapter)
        return if theirs && theirs.hosts == ours.hosts && theirs.prefix == ours.prefix

        raise Unsupported, "#{job.class} cannot take part in a batch: its queue adapter must be qserver at #{ours}"
      end

      private

      # As in Solid Queue, idle is also metadata, and may be nothing else. Returns seconds or nil.
      def idle_time(idle)
        return idle.to_f if idle.is_a?(Numeric) && IDLE_TIMES.cover?(idle.to_f)
        return unless idle.is_a?(ActiveSupport::Duration)

        ActiveJob::Base.logger&.warn("qserver: idle: #{idle.inspect} is only metadata: expected a second to 30 days")
        nil
      end

      def method_missing(name, *) # rubocop:disable Style/MissingRespondToMissing -- it only chooses the error
        record = "ActiveRecord::Base".safe_constantize
        return super unless MODEL_METHODS.match?(name) || (record.is_a?(Class) && record.respond_to?(name))

        raise Unsupported, "#{self}.#{name}: batches are not records; use enqueue or find"
      end
    end

    # details has the description and metadata, or is nil if they must be read from the server.
    # member is the JobCopies of the running member to which this object belongs.
    def initialize(id, details, member: nil, finished: false, result: nil, finished_ms: nil)
      @id = id
      @details = details
      @member = member
      @finished = finished
      @result = result
      @finished_ms = finished_ms
    end

    # Adds the jobs that the block enqueues, and returns the batch. With ActiveJob's test adapter, it only yields.
    def enqueue
      return tap { yield self if block_given? } if testing?

      opening = @opening if @opening&.hold
      check_joinable unless opening

      BatchBlock.new(self, opening).run { yield self if block_given? }
      self
    end

    # Aborts the batch, and cancels its members, even running ones. Returns false if it has finished, or if the caller
    # is a member that has lost its reservation. A batch that the server has yet to learn of is canceled when it opens.
    def cancel
      unless @opening&.unsent?
        return false if out_of_reach?

        client.cancel_batch(id)
        @member&.canceled? # so that the member knows at once, and remembers
      end
      reload
      @canceled = true
    rescue NoBatchError
      false
    end

    # Asks the server whether the batch was aborted or canceled. If a member's batch has finished, only the member's
    # own cancellation can still tell.
    def aborted?
      return true if @canceled

      reload
      return counts.state == :aborted unless @member

      current = info
      return current.state == :aborted if current && current.opened_ms <= @member.original.enqueued_ms

      current&.state == :aborted || @member.canceled? # a later batch may have the name
    end

    # Tells a canceled batch from one that was merely aborted. In a member, it is about that member.
    def canceled?
      return true if @canceled
      return @member.canceled? if @member

      reload
      counts.canceled?
    end

    # Returns the batch's reference, QUEUE:NAME.
    def id = @id || place(BatchCallbackJob.new.queue_name)

    def description = details["description"]
    def metadata = details.fetch("metadata", {}).with_indifferent_access

    # Makes the next call read the status and counts again.
    def reload = tap { @info = nil }

    def finished? = info.nil?
    def enqueued? = finished? || info.state != :open
    def succeeded? = finished? && counts.succeeded?
    def failed? = finished? && !counts.succeeded?

    def status
      return succeeded? ? :completed : :failed if finished?

      enqueued? ? :enqueued : :pending
    end

    def total_jobs = counts.total
    def completed_jobs = counts.done
    def failed_jobs = counts.dead + counts.removed
    def pending_jobs = finished? ? 0 : counts.pending

    def progress_percentage
      return 100.0 if finished? && !@result

      total_jobs.zero? ? 0 : (100 * (completed_jobs + failed_jobs)).fdiv(total_jobs).round(2)
    end

    def created_at = time(counts.opened_ms)
    def finished_at = (time(@finished_ms || forgotten) if finished?)
    def failed_at = (finished_at if failed?)

    RECORD_METHODS.each do |name|
      define_method(name) { |*| raise Unsupported, "#{self.class}##{name}: batches are not records" }
    end

    def inspect = "#<#{self.class} #{@id}>"

    # Sets up a new batch. The gem's job takes the queue and priority of a callback, which some worker must serve.
    def prepare(name, callbacks, idle: nil) # :nodoc:
      @idle = idle
      @named = !name.nil?
      @name = name || SecureRandom.hex(12)
      Protocol.batch_name(@name)
      callbacks.each_value { |callback| Batch.check_adapter(callback) } unless testing?

      job = BatchCallbackJob.new(*description)
      job.callback_jobs = callbacks.transform_values(&:serialize)
      model = callbacks.values.first || job
      job.priority = model.priority
      place(model.queue_name) if name || callbacks.any?
      @opening = BatchOpening.new(self) { open_with(job) }
    end

    # Returns the seconds without a new member after which the server aborts the open batch.
    def idle = @idle || DEFAULT_IDLE # :nodoc:

    # Reports whether cancel has succeeded on this object.
    def canceled_here? = !!@canceled # :nodoc:

    # Reports whether the batch has finished under its producer, and a later one has taken its name.
    def replaced? = @named && ![nil, @number].include?(client.batch_info(id)&.id) # :nodoc:

    # Chooses the batch's queue unless it has one, and returns its ID. Without callbacks, the first member decides.
    def place(queue) # :nodoc:
      @id = "#{queue}:#{@name}" if @id.nil?
      @id
    end

    # Returns what a job's body says about the batch.
    def fields(member:) # :nodoc:
      @details_bytes ||= JSON.generate(@details).bytesize if @details
      carried = @details unless member && @details_bytes.to_i > MAX_CARRIED_BYTES
      result = @result&.to_h&.merge(canceled: @result.canceled?)
      { "id" => id, "details" => carried, "result" => result, "finished_ms" => @finished_ms }
    end

    # Once a member has lost its reservation, its batch may finish, and a later one may take the name.
    def check_joinable # :nodoc:
      raise AlreadyFinished, "batch #{id} has finished, so no job can join it" if reload.finished?
      raise AlreadyFinished, "batch #{id} was canceled, so no job can join it" if info&.canceled?
      return unless @member&.lost?

      raise AlreadyFinished, "this job cannot add to batch #{id}: it was canceled, or its lease has ended"
    end

    # Returns false instead of raising, which would hide the reason for the abort. The server aborts an idle open batch
    # itself. A member that is being killed keeps the batch from succeeding until it has run again.
    def abort # :nodoc:
      return true if @member&.killed? || out_of_reach? || info&.state == :aborted

      ActiveJob::Base.logger&.warn("qserver: aborting batch #{id}, because some of its jobs were not enqueued")
      client.abort_batch(id)
      true
    rescue Error => e
      ActiveJob::Base.logger&.error("qserver: cannot abort batch #{id}: #{e.message}")
      false
    end

    private

    def client = Batch.adapter.client
    def testing? = ActiveJob::Base.queue_adapter.is_a?(ActiveJob::QueueAdapters::TestAdapter)
    def time(unix_ms) = unix_ms && (Time.zone || Time).at(Rational(unix_ms, 1000))
    def counts = info || @result || forgotten

    # Reports whether the ID may mean a later batch by now.
    def out_of_reach? = reload.finished? || !!@member&.lost?

    def method_missing(name, *) # rubocop:disable Style/MissingRespondToMissing -- it only chooses the error
      return super unless MODEL_METHODS.match?(name) || "ActiveRecord::Base".safe_constantize&.method_defined?(name)

      raise Unsupported, "#{self.class}##{name}: batches are not records"
    end

    def forgotten
      raise Unsupported, "batch #{id} has finished, and the server has forgotten it: read its result in a callback"
    end

    def open_with(job)
      job.queue_name = Protocol.split_batch(id).first
      body = JSON.generate(BatchLink.new(self, member: false).embed(job.serialize))
      client.open_batch(job.queue_name, body, name: @name, idle: @idle, priority: Batch.adapter.server_priority(job))
      @number = client.batch_info(id)&.id
      client.cancel_batch(id) if @canceled
    end

    # Returns the BatchStatus, or nil if the batch has finished. A later batch with the same name has another number.
    def info
      return if @finished
      return BatchStatus.new(state: :open, total: 0, pending: 0, done: 0, dead: 0, removed: 0) if @opening&.unsent?

      current = @info ||= client.batch_info(id)
      @number ||= current&.id
      @finished = current.nil? || current.id != @number
      current unless @finished
    end

    def details
      @details ||= begin
        body = client.batch_body(id) unless @finished
        data = JSON.parse(body || forgotten)
        (data.dig(BatchLink::FIELD, "details") if data.is_a?(Hash)) || {}
      rescue JSON::ParserError
        {} # another program has opened the batch
      end
    end
  end
end
