# frozen_string_literal: true

require "concurrent/map"

module Qserver
  # A Redis in which Sidekiq's queue lived or would have lived, as a store of StoreWatch: the one that Sidekiq is
  # configured for, or that of REDIS_URL. It counts once the process has tried to connect to it through the gem
  # redis-client, on which Sidekiq 7 and redis 5 are built. Any other Redis may be a replica, or an optional cache.
  class RedisStore
    # Replies by which a Redis that may well be healthy rejects the check itself.
    UNSUPPORTED = /\A(NOPERM|MOVED|ASK|ERR unknown command)/
    DEFAULT_ADDRESS = ["localhost", 6379].freeze
    MAX_LOGINS = 8 # for each address

    # A middleware of redis-client. It takes no part in commands.
    module Tracking
      def connect(config)
        RedisStore.remember(config)
        super.tap { RedisStore.reached(config) }
      end
    end

    @configs = Concurrent::Map.new # by address: one for each login, the latest first

    class << self
      # Starts to note the process's connections, including those that it has opened while it booted.
      def track
        return if @tracking || !defined?(::RedisClient.register)

        @tracking = true
        ::RedisClient.register(Tracking)
        ObjectSpace.each_object(::RedisClient).to_a.each do |client|
          # Asking whether it is connected would close a connection on which another thread awaits a reply.
          next unless client.instance_variable_get(:@raw_connection)

          remember(client.config)
          reached(client.config)
        end
      end

      def remember(config)
        return if config.sentinel? && %i[replica slave].include?(config.instance_variable_get(:@role))

        @configs.compute(address(config)) do |known|
          [config, *known].uniq { |login| [login.username, login.password, login.db] }.first(MAX_LOGINS)
        end
      end

      def reached(config)
        @default_reached = true if address(config) == DEFAULT_ADDRESS
      end

      def in_use
        track # the application may load the gem late
        return [] if @configs.empty?

        # Action Cable, the cache and Sidekiq all try the default address in an application that has no Redis at all.
        addresses = [sidekiq_address, url_address].uniq
        addresses.delete(DEFAULT_ADDRESS) unless @default_reached || ENV.key?("REDIS_URL")
        addresses.filter_map { |address| @configs[address] }.map { |configs| new(configs) }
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

      def url_address
        address(::RedisClient.config(url: ENV.fetch("REDIS_URL", nil)))
      rescue StandardError
        nil # the URL is invalid
      end
    end

    def initialize(configs)
      @configs = configs
    end

    def name = "Redis"

    # One login that works is enough, so that one job's wrong password is not taken for an outage.
    def refusal
      @configs.each do |config|
        write(config)
        break
      rescue ::RedisClient::CommandError
        raise if config.equal?(@configs.last)
      end
      nil
    end

    # Sidekiq and the redis gem replace a broken or read-only connection themselves, and repeat the command.
    def drop_connections = false

    private

    # With XX, the command stores nothing, but Redis refuses it whenever it would refuse a write.
    def write(config)
      client = ::RedisClient.new(config)
      client.call_once("SET", "qserver-probe", "1", "XX")
    rescue ::RedisClient::CommandError => e
      raise unless UNSUPPORTED.match?(e.message)
    ensure
      client&.close
    end
  end
  private_constant :RedisStore
end
