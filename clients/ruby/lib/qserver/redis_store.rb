# frozen_string_literal: true

require "concurrent/map"

module Qserver
  # The Redis that Sidekiq is configured for, or that of REDIS_URL, as a store of StoreWatch. It counts once the process
  # has used it through the gem redis-client, on which Sidekiq 7 and redis 5 are built. Any other Redis may be optional.
  class RedisStore
    # Replies by which a Redis that may well be healthy rejects the check itself.
    UNSUPPORTED = /\A(NOPERM|MOVED|ASK|ERR unknown command)/
    USED = Concurrent::Map.new # by address: the settings of the first connection, which a URL may not fully give

    # A middleware of redis-client. It takes no part in commands.
    module Tracking
      def connect(config)
        RedisStore.note_attempt(config)
        super.tap { USED.put_if_absent(RedisStore.address(config), config) }
      end
    end

    class << self
      def address(config) = config.sentinel? ? config.name : config.path || [config.host, config.port]
      def code(error) = (error.message.b[/\A[A-Z]+ /] if error.class.name&.start_with?("RedisClient::"))

      # Action Cable and Sidekiq try the default address even in an application that has no Redis at all.
      def note_attempt(config)
        USED.put_if_absent(address(config), config) if address(config) != ["localhost", 6379] || ENV.key?("REDIS_URL")
      end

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

      # Returns the stores to check after a job's error, which may reveal a connection that was opened during the boot.
      def in_use(causes, addresses)
        configs = causes.grep(::RedisClient::Error).map { |error| error.try(:config) }
        configs = configs.grep(::RedisClient::Config::Common).each { |config| note_attempt(config) } # not a cluster's
        blamed = causes.any? { |cause| cause.class.name&.start_with?("Redis", "Redlock") } # Redlock drops the cause

        addresses.filter_map do |wanted|
          # With Sentinel, the first connection may have been to a replica.
          config = configs.find { |candidate| candidate.sentinel? && candidate.name == wanted } || USED[wanted]
          new(config, blamed) if config
        end
      end
    end

    def initialize(config, blamed)
      @config = config
      @blamed = blamed
    end

    def name = "Redis"
    def word = "redis"

    # With XX, the command stores nothing, but Redis refuses it whenever it would refuse a write.
    def refusal
      client = ::RedisClient.new(@config)
      client.call_once("SET", "qserver-probe", "1", "XX")
      nil
    rescue ::RedisClient::ReadOnlyError
      raise unless @config.sentinel? # such a client verifies the role as it connects, so it has asked for a replica
    rescue ::RedisClient::CommandError => e
      raise if @blamed && !UNSUPPORTED.match?(e.message) # an application can live with a full cache
    ensure
      client&.close
    end
  end
  private_constant :RedisStore
end
