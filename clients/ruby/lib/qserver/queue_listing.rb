# frozen_string_literal: true

require_relative "pool"
require_relative "url"

module Qserver
  # Lists the server's queues, and checks which of them the user may work on. Names are without the URL's prefix.
  class QueueListing
    READY = /\ASTAT queue_(\S+)_ready (\d+)\z/
    private_constant :READY

    def initialize(url)
      @url = url
      @pool = Pool.new(url.with(retry: 0))
    end

    # Returns the number of ready jobs by queue. The server omits the queues on which the user lacks the permission
    # count. Names that are not UTF-8 are omitted too: a job reports its queue in JSON, so its ack would go to another
    # queue.
    def ready_counts
      @pool.with do |connection|
        connection.write("stats queues\r\n")
        counts = {}
        until (line = connection.read.first) == "END"
          raise Protocol.error(line, "listing the queues") unless line.start_with?("STAT ")

          match = READY.match(line) or next
          name = @url.unprefixed(Protocol.utf8(match[1]))
          counts[name] = match[2].to_i if name&.valid_encoding? && Protocol::WORD.match?(name.b)
        end
        counts
      end
    end

    # Returns, by queue, whether the user has the permission take. A request for info needs it, and has no effect.
    def permissions(queues)
      return {} if queues.empty?

      @pool.with do |connection|
        commands = queues.map { |queue| Protocol.command("mg", @url.stored_name(queue), ["info"], flags: "v") }
        connection.write(commands.join)

        queues.to_h do |queue|
          line, = connection.read
          error = Protocol.error(line, "queue #{queue}") unless line == "EN"
          error.nil? || error.is_a?(PermissionError) ? [queue, error.nil?] : raise(error)
        end
      end
    end

    def close = @pool.close
  end
end
