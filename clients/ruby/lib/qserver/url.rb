# frozen_string_literal: true

require_relative "protocol"

module Qserver
  # Connection settings: qserver[s]://[user:password@]host[:port][,host[:port]...][/][?option=value&...]
  # Errors quote only option names, because any other part of a malformed URL can be the password.
  class URL
    DEFAULTS = { user: nil, password: nil, ca: nil, cert: nil, key: nil, timeout: 10, retry: 15, prefix: nil }.freeze
    OPTIONS = %w[ca cert key timeout retry prefix].freeze
    SYNTAX = %r{\A(?:(?<scheme>qservers?)://)?(?:(?<login>[^/?]*)@)?(?<hosts>[^/?@]+)/?(?:\?(?<query>.*))?\z}i
    HOST = /\A(?:\[(?<name>[\h:.]+(?:%[\w.-]+)?)\]|(?<name>[[:word:].-]+))(?::(?<port>\d+))?\z/
    UNENCODED = %r{\A[^/?]*(?!/?\?(#{OPTIONS.join("|")})=)[/?].*@}m
    PREFIX = /\A[A-Za-z0-9._:-]{1,100}\z/
    BAD_PREFIX = "bad prefix: expected 1 to 100 ASCII letters, digits or the characters . _ - :"
    private_constant :DEFAULTS, :OPTIONS, :SYNTAX, :HOST, :UNENCODED, :PREFIX, :BAD_PREFIX

    # Each is [host, port], or [path] for a Unix socket.
    attr_reader :hosts

    # Accepts a URL, a string, or nil for QSERVER_URL.
    def self.from(url) = url.is_a?(URL) ? url : new(url)

    # Like from, but takes what is missing from SERVER, SERVER_USER, SERVER_PASSWORD and SERVER_CA.
    def self.with_server_variables(url)
      url = from(url || ENV.values_at("QSERVER_URL", "SERVER").find { |text| !text.to_s.empty? })
      url.with(**%i[user password ca].to_h { |name| [name, url[name] || ENV.fetch("SERVER_#{name.upcase}", nil)] })
    end

    def initialize(text = nil)
      text = [text, ENV.fetch("QSERVER_URL", nil), "127.0.0.1"].map(&:to_s).find { |candidate| !candidate.empty? }
      text = text.strip # a secret from a file often ends in a line break

      @options = DEFAULTS
      @tls = false
      text.start_with?("/") ? @hosts = [[text]] : parse(text)
    end

    # Returns :user, :password or an option.
    def [](name) = @options.fetch(name)

    # Returns a copy with other credentials or options. Nil values are ignored.
    def with(**options) = dup.update(options)

    # The text that precedes every queue name on the server. It is empty by default.
    def prefix = self[:prefix] || ""

    # Returns a queue's name on the server. Client and Worker call this themselves.
    def stored_name(queue)
      name = Protocol.queue_name(queue)
      return name unless self[:prefix]

      # The server reads {mail} as mail, but not after a prefix.
      name = name.byteslice(1..-2) if name.b.match?(/\A\{.+\}\z/)
      room = Protocol::MAX_KEY - prefix.bytesize
      if name.bytesize > room
        raise ArgumentError, "queue #{name.inspect}: expected at most #{room} bytes after the prefix #{prefix}"
      end

      prefix + name
    end

    # Reverses stored_name. Returns nil for a queue outside the prefix.
    def unprefixed(stored) = (stored.delete_prefix(prefix) if stored.start_with?(prefix) && stored != prefix)

    def tls? = @tls || @options.values_at(:ca, :cert, :key).any?
    def to_s = hosts.map { |host| host.join(":") }.join(",")
    def inspect = "#<#{self.class} #{self}>"

    protected

    def update(options)
      @options = @options.merge(options.compact)
      invalid("unknown option #{@options.keys.last}") unless @options.size == DEFAULTS.size

      %i[user password ca cert key prefix].each do |name|
        @options[name] &&= String.new(@options[name].to_s) # such as a Pathname
      end
      %i[timeout retry].each do |name|
        seconds = @options[name] = Float(@options[name], exception: false)
        invalid("#{name} must be a number of seconds") unless seconds&.between?(0, Float::MAX)
      end

      invalid("timeout must be positive") if self[:timeout].zero?
      invalid(BAD_PREFIX) if self[:prefix] && !PREFIX.match?(prefix.b)
      self
    end

    private

    def parse(text)
      check_delimiters(text.sub(%r{\A\w+://}, ""))
      match = SYNTAX.match(text) or invalid("expected qserver://[user:password@]host[:port][,...][?option=value]")

      @tls = match[:scheme].to_s.casecmp?("qservers")
      @hosts = match[:hosts].sub(/(?<=.),\s*\z/, "").split(",", -1).map { |host| parse_host(decode(host.strip)) }

      user, password = match[:login]&.split(":", 2)&.map { |part| decode(part) }
      invalid("expected user:password") if match[:login] && [user, password].any? { |part| part.to_s.empty? }

      options = match[:query].to_s.split("&").to_h { |pair| parse_option(pair) }
      update({ user: user, password: password, **options })
    end

    def check_delimiters(text)
      invalid("expected no quotes around it") if text.start_with?("'", '"')
      invalid("percent-encode any / or ? in the password, as %2F or %3F") if UNENCODED.match?(text)
      invalid("a path such as /0 is not allowed") if text.match?(%r{\A[^?]*/[^?]})
    end

    def parse_host(text)
      return [text] if text.start_with?("/")

      match = HOST.match(text) or invalid("malformed host or port")
      port = (match[:port] || 11_211).to_i
      invalid("port out of range") unless port.between?(1, 65_535)
      [match[:name], port]
    end

    def parse_option(pair)
      name, _, value = pair.partition("=")
      invalid("unknown option #{name}; use #{OPTIONS.join(", ")}") unless OPTIONS.include?(name)
      invalid("#{name} needs a value") if value.empty? && name != "prefix"
      [name.to_sym, decode(value)]
    end

    def decode(text)
      invalid("malformed percent-encoding; write % as %25") if text.match?(/%(?!\h\h)/)
      text.b.gsub(/%\h\h/) { |code| code[1, 2].hex.chr }.force_encoding(Encoding::UTF_8)
    end

    def invalid(problem) = raise(ArgumentError, "invalid qserver URL: #{problem}")
  end
end
