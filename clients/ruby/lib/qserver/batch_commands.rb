# frozen_string_literal: true

require "json"
require_relative "protocol"

module Qserver
  # The counts of a batch. batch is its reference, and state is :open, :closed or :aborted.
  BatchStatus = Struct.new(:batch, :id, :state, :total, :pending, :done, :dead, :removed, :succeeded, :opened_ms,
                           keyword_init: true) do
    # Whether the batch has been canceled. Its state is then :aborted.
    attr_accessor :canceled

    # Ignores the fields that a later server may add.
    def self.from_json(fields) # :nodoc:
      status = new(**fields.transform_keys(&:to_sym).slice(*members), state: fields.fetch("state").to_sym)
      status.canceled = fields.fetch("canceled", false)
      status
    end

    def succeeded? = succeeded
    def canceled? = !!canceled
  end

  # The methods of Client for batches. A batch's reference is QUEUE:NAME, without the URL's prefix.
  module BatchCommands
    # Opens a batch, and returns its reference. The server enqueues body in queue once the batch has finished. It aborts
    # an open batch that no job has joined for idle seconds. Raises BatchExistsError if the name is taken.
    def open_batch(queue, body, name: nil, idle: nil, priority: nil, trace: nil)
      raise ArgumentError, "the body must be a String, not #{body.class}" unless body.is_a?(String)

      name ||= SecureRandom.hex(12)
      options = ["callback=#{Protocol.batch_name(name)}"]
      options << Protocol.option("trace", trace) if trace
      options << Protocol.option("dedup", Protocol.random_id)
      options << Protocol.option("pri", priority) if priority
      options << Protocol.duration("idle", Protocol.seconds("idle", idle, positive: true)) if idle

      reference = "#{queue}:#{name}"
      result = store_one(queue, command("ms", queue, options, flags: "c ME", body: body))
      raise BatchExistsError, "batch #{reference}: an unfinished batch has that name" if result == false

      reference
    end

    # Says that all members have been added. Raises BatchAbortedError or NoBatchError if it is too late for that.
    def close_batch(reference) = end_batch(reference, "close")

    # Keeps the batch from succeeding. Its members still run. Raises NoBatchError if it has finished.
    def abort_batch(reference) = end_batch(reference, "abort")

    # Aborts the batch, and cancels its members, even running ones. Raises NoBatchError if it has finished, and
    # PermissionError if members remain in queues that the user may not clear.
    def cancel_batch(reference) = end_batch(reference, "cancel")

    # Returns the BatchStatus of an unfinished batch, or nil.
    def batch_info(reference)
      info = read_batch(reference, "info")
      batch_status(JSON.parse(info)) if info
    end

    # Returns the body of an unfinished batch's callback, or nil. It is for Batch.
    def batch_body(reference) = read_batch(reference, "peek") # :nodoc:

    private

    def read_batch(reference, option)
      queue, get = batch_command("mg", reference, option, flags: "v")
      request(queue, get, %w[VA EN])[1]
    end

    # A resent command finds no batch if the first one has let it finish.
    def end_batch(reference, option)
      queue, delete = batch_command("md", reference, option)
      missing = @pool.with do |connection, interrupted|
        connection.write(delete)
        check(connection.read, queue, %w[HD NF]).first == "NF" && !interrupted
      end
      raise NoBatchError, "batch #{reference}: it has finished, or was never opened" if missing
    end

    # Returns the callback's queue and the command.
    def batch_command(verb, reference, option, flags: nil)
      queue, name = Protocol.split_batch(reference)
      [queue, command(verb, queue, ["callback=#{Protocol.batch_name(name)}", option], flags: flags)]
    end

    def batch_status(fields) = BatchStatus.from_json(fields.merge("batch" => unprefixed_batch(fields["batch"])))

    def stored_batch(reference)
      queue, name = Protocol.split_batch(reference)
      "#{url.stored_name(queue)}:#{name}"
    end

    def unprefixed_batch(stored) = url.unprefixed(stored) || stored
  end
end
