# frozen_string_literal: true

require_relative "../active_job/queue_adapters/qserver_adapter"

module ActiveJob
  module QueueAdapters
    # The API that copies of d43d003's activejob_worker.rb use. scripts/clients/qserver_adapter.rb loads it.
    class QserverAdapter
      BATCH = 1000

      # A plain address keeps its timeout of 5 seconds. A URL has its own.
      module AddressTimeout
        def initialize(url = nil, **options)
          address = url || config.url || ENV.fetch("QSERVER_URL", "")
          options[:timeout] ||= 5 if address.is_a?(String) && !address.match?(%r{://|\?})
          super
        end
      end
      prepend AddressTimeout

      def connect = Connection.new(server: client.url)

      # Lends idle connections, and creates more with the block.
      class Pool
        def initialize(&connect)
          @connect = connect
          @idle = []
          @mutex = Mutex.new
        end

        def with
          connection = @mutex.synchronize { @idle.pop }
          connection = @connect.call unless connection&.usable?
          yield(connection).tap { @mutex.synchronize { @idle.push(connection) } }
        end
      end

      # One connection that takes raw keys and never resends.
      class Connection
        def initialize(server:, **options)
          url = Qserver::URL.from(server).with(**options, retry: 0)
          if url[:prefix]
            raise ArgumentError, "this worker script would ignore the URL's prefix; use qserver-worker instead"
          end

          @connection = Qserver::Pool.new(url).with(&:itself)
        end

        def usable? = @connection.reusable?
        def delete(key) = command("delete #{key}") == "DELETED"
        def fail(key, error) = command("set #{key.b}/fail 0 0 #{error.bytesize}\r\n#{error.b}") == "STORED"
        def touch(key, seconds) = command("touch #{key} #{seconds}") == "TOUCHED"

        # Enqueues pairs of key and body, and returns the response lines.
        def store(messages)
          @connection.write(messages.map { |key, body| "ms #{key.b} #{body.bytesize} c\r\n#{body.b}\r\n" }.join)
          messages.map { line }
        end

        # Returns pairs of QUEUE/id=RECEIPT and body.
        def reserve(*keys)
          @connection.write("gets #{keys.join(" ")}\r\n")
          messages = []
          while (words = line.split).first == "VALUE"
            _, key, _, size, receipt = words
            body = @connection.read_body(size.to_i).force_encoding(Encoding::UTF_8)
            messages << ["#{key[%r{\A[^/]+}]}/id=#{receipt}", body]
          end
          raise "#{keys.first}: #{words.join(" ")}" unless words == ["END"]

          messages
        end

        private

        def command(text)
          @connection.write("#{text}\r\n")
          line
        end

        def line = @connection.read.first
      end
    end
  end
end
