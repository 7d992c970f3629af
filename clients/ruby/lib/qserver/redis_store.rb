# frozen_string_literal: true

require "concurrent/map"

module Qserver
  # The Redis that Sidekiq is configured for, or that of REDIS_URL, as a store of StoreWatch. It counts only for a job
  # that has failed with an error of the gem redis-client, on which Sidekiq 7 and redis 5 are built. Rails.cache raises
  # none. Any other Redis may be a replica, or optional.
  class RedisStore
    # Replies by which a Redis that may well be healthy rejects the check itself.
    UNSUPPORTED = /\A(NOPERM|MOVED|ASK|ERR unknown command)/
    REACHED = Concurrent::Map.new # by address: the settings of the first connection, which a URL may not fully give

    # A middleware of redis-client. It takes no part in commands.
    module Tracking
      def connect(config) = super.tap { REACHED.put_if_absent(RedisStore.address(config), config) }
    end

    class << self
      def address(config) = config.sentinel? ? config.name : config.path || [config.host, config.port]
      def code(error) = (error.message.b[/\A[A-Z]+ /] if defined?(::RedisClient) && ::RedisClient::Error === error)

      # Also starts to note connections. Returns nil without the gem.
      def configured_addresses
        return unless defined?(::RedisClient.register)

        ::RedisClient.register(Tracking)
        sidekiq = ::Sidekiq.default_configuration if defined?(::Sidekiq.default_configuration)
        addresses = sidekiq ? [address(sidekiq.redis_pool.with(&:config))] : [] # this does not connect
        url = ::RedisClient.config(url: ENV.fetch("REDIS_URL", nil))
        addresses | [address(url), url.host] # with Sentinel, the host is the master's name, as in redis://mymaster/0
      rescue StandardError
        addresses # a setting is invalid
      end

      # Returns the stores from which a job's error may come. Not every error has its connection's settings.
      def named_by(causes, addresses)
        return [] unless addresses && causes.any?(::RedisClient::Error)

        configs = causes.grep(::RedisClient::Error).filter_map { |error| error.try(:config) }
        addresses.filter_map do |wanted|
          first = REACHED[wanted]
          # Action Cable and Sidekiq try the default address even in an application that has no Redis at all.
          next if wanted == ["localhost", 6379] && !first && !ENV.key?("REDIS_URL")

          config = configs.empty? ? first : configs.find { |candidate| address(candidate) == wanted }
          new(config, first) if config
        end
      end
    end

    def initialize(config, first_config)
      @config = config
      @first_config = first_config
    end

    def name = "Redis"
    def word = "redis"

    def refusal
      write(@config)
    rescue ::RedisClient::AuthenticationError
      @first_config ? write(@first_config) : raise # one job's wrong password is no outage
    end

    private

    # With XX, the command stores nothing, but Redis refuses it whenever it would refuse a write.
    def write(config)
      client = ::RedisClient.new(config)
      client.call_once("SET", "qserver-probe", "1", "XX")
      nil
    rescue ::RedisClient::ReadOnlyError
      raise unless config.sentinel? # such a client verifies the role as it connects, so it has asked for a replica
    rescue ::RedisClient::CommandError => e
      raise unless UNSUPPORTED.match?(e.message)
    ensure
      client&.close
    end
  end
  private_constant :RedisStore
end
