# frozen_string_literal: true

require "concurrent/map"

module Qserver
  # A Redis in which Sidekiq's queue lived or would have lived, as a store of StoreWatch: the one that Sidekiq is
  # configured for, or that of REDIS_URL. It counts once the process has tried to connect to it through the gem
  # redis-client, on which Sidekiq 7 and redis 5 are built. Any other Redis may be a replica, or an optional cache.
  class RedisStore
    # Replies by which a Redis that may well be healthy rejects the check itself.
    UNSUPPORTED = /\A(NOPERM|MOVED|ASK|ERR unknown command)/

    # A middleware of redis-client. It takes no part in commands.
    module Tracking
      def connect(config)
        RedisStore.remember(config, connected: false)
        super.tap { RedisStore.remember(config, connected: true) }
      end
    end

    @configs = Concurrent::Map.new # by address

    class << self
      # Starts to note the process's connections, including those that it has opened while it booted.
      def track
        return if @tracking || !defined?(::RedisClient.register)

        @tracking = true
        ::RedisClient.register(Tracking)
        clients = ObjectSpace.each_object(::RedisClient).select(&:connected?)
        clients.each { |client| remember(client.config, connected: true) }
      end

      # Settings that have worked take precedence, so that one job's wrong password is not taken for an outage.
      def remember(config, connected:)
        connected ? @configs[address(config)] = config : @configs.put_if_absent(address(config), config)
      end

      def in_use
        track # the application may load the gem late
        return [] if @configs.empty?

        [sidekiq_address, default_address].uniq.filter_map { |address| @configs[address] }.map { |config| new(config) }
      end

      private

      def address(config) = config.sentinel? ? config.name : config.path || [config.host, config.port]

      # Taking a client from the pool does not connect it.
      def sidekiq_address
        return unless defined?(::Sidekiq.default_configuration)

        @sidekiq_address ||= address(::Sidekiq.default_configuration.redis_pool.with(&:config))
      rescue StandardError
        nil # the settings are invalid, or the pool is busy
      end

      def default_address
        address(::RedisClient.config(url: ENV.fetch("REDIS_URL", nil)))
      rescue StandardError
        nil # the URL is invalid
      end
    end

    def initialize(config)
      @config = config
    end

    def name = "Redis"

    # With XX, the command stores nothing, but Redis refuses it whenever it would refuse a write.
    def refusal
      client = ::RedisClient.new(@config)
      client.call_once("SET", "qserver-probe", "1", "XX")
      nil
    rescue ::RedisClient::CommandError => e
      raise unless UNSUPPORTED.match?(e.message)
    ensure
      client&.close
    end

    # Sidekiq and the redis gem replace a broken or read-only connection themselves, and repeat the command.
    def drop_connections = false
  end
  private_constant :RedisStore
end
