# frozen_string_literal: true

require "digest/sha2"
require "securerandom"
require_relative "errors"

module Qserver
  # Validates arguments, encodes memcached meta commands and classifies error responses. It does no I/O.
  module Protocol
    MAX_KEY = 250
    MAX_LINE = 8192
    MAX_NAME = 128 # bytes of a group name or job key
    NAME_PREFIX = 23 # characters that a longer one keeps
    MAX_REASON = 4096
    MAX_RELATIVE_TTL = 30 * 86_400 # the server reads larger values as Unix times
    WORD = %r{\A[^\x00-\x20\x7f/]+\z}
    ERRORS = {
      /\ASERVER_ERROR object too large/ => TooLargeError,
      /\ASERVER_ERROR out of memory/ => QueueFullError,
      /\ACLIENT_ERROR (unauthenticated|bad authentication|this port speaks TLS)/ => AuthenticationError,
      /\ACLIENT_ERROR (user .* lacks|flush_all not allowed|batch canceled in part)/ => PermissionError,
      /\ACLIENT_ERROR no such batch/ => NoBatchError,
      /\ACLIENT_ERROR batch aborted/ => BatchAbortedError,
      /\A(CLIENT_)?ERROR/ => RefusedError
    }.freeze
    HINTS = {
      /\ACLIENT_ERROR (unauthenticated|bad authentication)/ => "the user name or password is wrong or missing",
      /\ACLIENT_ERROR flush_all/ =>
        "a purge requires -allow-flush-all or, on a server with users, the maintain permission",
      /\AERROR\z/ => "the server is not qserver; a cache such as memcached would lose the jobs",
      %r{\AHTTP/} => "is this qserver's memcached port?"
    }.freeze

    class << self
      # Options that do not fit in the key go into the flag L. Commas separate them there, so those with a comma stay in
      # the key.
      def command(verb, queue, options = [], flags: nil, body: nil)
        words = [queue_name(queue), *options].map(&:b)
        overflow = []
        while (key = words.join("/")).bytesize > MAX_KEY
          overflow.unshift(words.pop)
          if overflow.first.include?(",")
            raise ArgumentError, "a name or option with a comma must fit in a key of #{MAX_KEY} bytes"
          end
        end

        line = body ? "#{verb} #{key} #{body.bytesize}" : "#{verb} #{key}"
        line << " " << flags if flags
        line << " L" << overflow.join(",") if overflow.any?
        raise ArgumentError, "the queue names and options exceed #{MAX_LINE} bytes" if line.bytesize > MAX_LINE

        body ? "#{line}\r\n#{body.b}\r\n" : "#{line}\r\n"
      end

      # Among the commands with one bulk ID, the server lets no job of a group or key overtake a refused one.
      # batch_retry marks a framework's copy of a running member, which the batch does not count as another job.
      def enqueue(queue:, body:, delay: nil, priority: nil, ttl: nil, dedup: nil, trace: nil, group: nil,
                  group_limit: nil, key: nil, unique: false, bulk: nil, batch: nil, batch_retry: false, at: nil)
        raise ArgumentError, "the body must be a String, not #{body.class}" unless body.is_a?(String)
        raise ArgumentError, "a unique message has no key: expected a key that identifies its job" if unique && key.nil?

        delay = delay_until(at, delay) if at
        options = []
        options << join_option(batch) unless batch.nil?
        options << "retry" if batch_retry
        options << name_option("group", group) unless group.nil?
        options << name_option("key", key) unless key.nil?
        options << option("trace", trace) if trace
        options << option("dedup", dedup || random_id)
        options << option("pri", priority) if priority
        options << duration("delay", delay) if delay
        options << limit_option(group_limit) if group_limit

        command("ms", queue, options, flags: enqueue_flags(ttl && expiry(ttl, delay), unique, bulk), body: body)
      end

      # Does enqueue's work in a fraction of the time for a message of just a queue, a UTF-8 body and a priority, such
      # as ActiveJob's. It returns nil if those are of other types. The caller has validated queue. The dedup ID is
      # random followed by number.
      def plain_enqueue(queue, body, priority, random, number = nil)
        return unless priority.is_a?(Integer) && body.is_a?(String) && body.encoding == Encoding::UTF_8

        key = "#{queue}/dedup=#{random}#{number}/pri=#{priority}"
        "ms #{key} #{body.bytesize} c\r\n#{body}\r\n".force_encoding(Encoding::BINARY) if key.bytesize <= MAX_KEY
      end

      def random_id = SecureRandom.urlsafe_base64(16)

      # Does command's work for an ack in a fraction of the time, or returns nil. The caller has validated queue.
      def plain_ack(queue, receipt)
        return unless receipt.is_a?(Integer)

        line = "md #{queue}/id=#{receipt}\r\n".force_encoding(Encoding::BINARY)
        line if line.bytesize <= MAX_KEY
      end

      # Percent-encodes a group name or job key, and shortens a long one. All packages agree on the result.
      def name_option(name, value)
        text = value.to_s
        untagged = [Encoding::BINARY, Encoding::US_ASCII].include?(text.encoding)
        text = untagged ? utf8(text) : text.encode(Encoding::UTF_8)
        if text.empty? || !text.valid_encoding?
          raise ArgumentError, "#{name}: expected UTF-8 text of at least one character"
        end

        text = "#{text[0, NAME_PREFIX]}~#{Digest::SHA256.hexdigest(text)[0, 32]}" if text.bytesize > MAX_NAME
        "#{name}=#{percent_encode(text)}"
      end

      # Splits QUEUE:NAME. A queue's name may contain colons.
      def split_batch(reference)
        queue, _, name = reference.to_s.rpartition(":")
        raise ArgumentError, "expected a batch's reference, QUEUE:NAME, not #{reference.inspect}" if queue.empty?

        [queue, name]
      end

      # Validates and encodes a batch's name. It is never shortened, because the server returns it in references.
      def batch_name(name)
        unless name.to_s.bytesize.between?(1, MAX_NAME) && !name.to_s.b.match?(%r{[ :/,]})
          raise ArgumentError, "batch #{name.inspect}: expected 1 to #{MAX_NAME} bytes without space, colon, / or comma"
        end

        name_option("name", name).delete_prefix("name=")
      end

      def queue_name(queue)
        name = utf8(queue.to_s)
        unless name.bytesize.between?(1, MAX_KEY)
          raise ArgumentError, "queue #{name.inspect}: a name has 1 to #{MAX_KEY} bytes"
        end
        unless WORD.match?(name.b)
          raise ArgumentError, "queue #{name.inspect}: a name has no slash, blank or control character"
        end

        name
      end

      def option(name, value)
        return "#{name}=#{value}" if value.is_a?(Integer)
        unless WORD.match?(value.to_s.b)
          raise ArgumentError, "#{name} must not be empty or contain a slash, blank or control character"
        end

        "#{name}=#{value}"
      end

      def duration(name, value) = "#{name}=#{(seconds(name, value) * 1000).ceil}ms"

      def seconds(name, value, positive: false)
        return value.to_f if value.is_a?(Numeric) && value.to_f.finite? && (positive ? value.positive? : value >= 0)

        raise ArgumentError, "#{name} must be a #{positive ? "positive" : "non-negative"} number of seconds"
      end

      # Returns valid UTF-8 of the length that the server keeps.
      def reason(text)
        unless [Encoding::BINARY, Encoding::US_ASCII].include?(text.encoding)
          text = text.encode(Encoding::UTF_8, invalid: :replace, undef: :replace)
        end
        utf8(text).scrub.byteslice(0, MAX_REASON).scrub("")
      end

      def utf8(bytes) = bytes.b.force_encoding(Encoding::UTF_8)

      # Tags the bytes as UTF-8 if they are valid, and as binary otherwise.
      def body(bytes)
        bytes.force_encoding(Encoding::UTF_8).valid_encoding? ? bytes : bytes.force_encoding(Encoding::BINARY)
      end

      # Returns the error for an unexpected response. Whatever is not a refusal is worth a retry on another connection.
      def error(line, subject)
        return QueueFullError.new("#{utf8(subject)}: it is full or paused") if line.split.first == "NS"

        _, type = ERRORS.find { |pattern, _| pattern.match?(line) }
        _, hint = HINTS.find { |pattern, _| pattern.match?(line) }
        (type || UnavailableError).new([utf8(subject), reason(line), *hint].join(": "))
      end

      private

      # ActiveSupport makes Time match its TimeWithZone.
      def delay_until(time, delay)
        raise ArgumentError, "a message has both at and delay: expected one of them" if delay
        raise ArgumentError, "at must be a Time, not #{time.class}" unless Time === time

        [time.to_f - Time.now.to_f, 0].max
      end

      def enqueue_flags(expiry, unique, bulk)
        "c#{" T#{expiry}" if expiry}#{" ME" if unique}#{" Pbulk=#{bulk}" if bulk}"
      end

      def join_option(reference)
        queue, name = split_batch(reference)
        "join=#{percent_encode(queue)}:#{batch_name(name)}"
      end

      def percent_encode(text) = text.b.gsub(/[^A-Za-z0-9_.~-]/) { |byte| format("%%%02X", byte.ord) }

      def limit_option(limit)
        return "group_limit=#{limit}" if limit.to_s.match?(/\A([1-9]\d*|ordered|none)\z/)

        raise ArgumentError, "group_limit: expected a positive integer, :ordered or :none"
      end

      def expiry(ttl, delay)
        ttl = seconds("ttl", ttl)
        if ttl.positive? && ttl <= delay.to_f
          raise ArgumentError, "ttl must exceed the delay, because it starts at enqueue"
        end

        ttl > MAX_RELATIVE_TTL ? Time.now.to_i + ttl.ceil : ttl.ceil
      end
    end
  end
end
