# frozen_string_literal: true

require "concurrent/map"

module Qserver
  # The Redis that Sidekiq is configured for, or that of REDIS_URL, as a store of StoreWatch. It counts once the process
  # has used it through the gem redis-client, on which Sidekiq 7 and redis 5 are built. Any other Redis may be optional.
  class RedisStore
    WORD = "redis"
    # Replies by which a Redis that may well be healthy rejects the check itself.
    UNSUPPORTED = /\A(NOPERM|MOVED|ASK|ERR unknown command)/
    REFUSED_LOGIN = /\A(WRONGPASS|NOAUTH|ERR invalid password)/
    USED = Concurrent::Map.new # by address: the settings of the first connection, which a URL may not fully give
    LATEST = Concurrent::Map.new # by address: those of the latest connection, whose login may be a renewed one

    # A middleware of redis-client. It takes no part in commands.
    module Tracking
      def connect(config)
        return super if Thread.current[:qserver_checks_redis] # a check is no use, and may lack a job's settings

        RedisStore.note_attempt(config)
        LATEST[RedisStore.address(config)] = config
        super.tap { USED.put_if_absent(RedisStore.address(config), config) }
      end
    end

    class << self
      def address(config) = config.sentinel? ? config.name : config.path || [config.host, config.port]
      def code(error) = (error.message.b[/\A[A-Z]+ /] if error.class.name&.start_with?("RedisClient::"))

      # Action Cable and Sidekiq try the default address even in an application that has no Redis at all.
      def chosen?(config) = address(config) != ["localhost", 6379] || ENV.key?("REDIS_URL")
      def note_attempt(config) = (USED.put_if_absent(address(config), config) if chosen?(config))

      # Returns nil without Sidekiq. It does not connect, and asks the pool only once, because jobs can exhaust that.
      def sidekiq_config
        return unless defined?(::Sidekiq.default_configuration)

        @sidekiq_config ||= ::Sidekiq.default_configuration.redis_pool.with(&:config)
      end

      def url_config = ::RedisClient.config(url: ENV.fetch("REDIS_URL", nil), protocol: 2)

      # Also starts to note connections. Returns nil without the gem.
      def configured_addresses
        return unless defined?(::RedisClient.register)

        ::RedisClient.register(Tracking)
        addresses = [sidekiq_config].compact.map { |config| address(config) }
        url = url_config
        addresses | [address(url), url.host] # with Sentinel, the host is the master's name, as in redis://mymaster/0
      rescue StandardError
        addresses # a setting is invalid
      end

      # Redlock drops the cause.
      def blamed?(causes) = causes.any? { |cause| cause.class.name&.start_with?("Redis", "Redlock") }

      # Returns the stores to check after a job's error, which may reveal a connection that was opened during the boot.
      def in_use(causes, addresses)
        configs = causes.grep(::RedisClient::Error).map { |error| error.try(:config) }
        configs = configs.grep(::RedisClient::Config::Common).each { |config| note_attempt(config) } # not a cluster's

        addresses.filter_map do |wanted|
          # With Sentinel, the first connection may have been to a replica.
          config = configs.find { |candidate| candidate.sentinel? && candidate.name == wanted } || USED[wanted]
          new(config, blamed?(causes)) if config
        end
      end

      # Returns the stores to check for a job that is waiting for Redis. Its note does not tell which of them it needs.
      def needed
        require "redis-client" # the application may load it only in that job
        sidekiq = sidekiq_config
        url = url_config
        configs = [sidekiq, url].compact.uniq { |config| address(config) }
        configs.delete(url) if sidekiq&.sentinel? && sidekiq.name == url.host
        configs.select! { |config| chosen?(config) || USED.key?(address(config)) } if configs.any? { chosen?(_1) }

        configs.map do |config|
          used = USED[address(config)] || (USED[url.host] if config.equal?(url))
          new(used || config, true, from_url: !used && config.equal?(url))
        end
      rescue StandardError, LoadError
        [] # this process lacks the gem, or a setting is invalid
      end
    end

    # With from_url, config has only what REDIS_URL gives, and no job has shown that this is enough.
    def initialize(config, blamed, from_url: false)
      @config = config
      @blamed = blamed
      @from_url = from_url
    end

    def name = "Redis"
    def word = WORD

    # Call this on a thread of its own.
    def refusal
      Thread.current[:qserver_checks_redis] = true
      probe(@config)
      nil
    rescue ::RedisClient::ReadOnlyError
      raise unless @config.sentinel? # such a client verifies the role as it connects, so it has asked for a replica
    rescue ::RedisClient::CommandError => e
      # An application can live with a full cache.
      raise if @blamed && !UNSUPPORTED.match?(e.message) && !lacks_setting?(e)
    rescue StandardError => e
      raise unless lacks_setting?(e)
    end

    private

    # With XX, the command stores nothing, but Redis refuses it whenever it would refuse a write. The latest settings
    # only replace a refused login, because with Sentinel they may lead to a replica.
    def probe(config, latest = LATEST[RedisStore.address(config)])
      client = ::RedisClient.new(config)
      client.call_once("SET", "qserver-probe", "1", "XX")
    rescue ::RedisClient::CommandError => e
      raise if latest.nil? || latest.equal?(config) || !REFUSED_LOGIN.match?(e.message)

      probe(latest, nil)
    ensure
      client&.close
    end

    # Returns whether the error may only mean that the application adds to the URL: a password, settings of TLS, or the
    # Sentinels of a master's name, which has no port.
    def lacks_setting?(error)
      return false unless @from_url
      return URI(ENV.fetch("REDIS_URL", "")).port.nil? if error.cause.is_a?(SocketError)

      error.message.start_with?("NOAUTH") || [error, error.cause].any?(::OpenSSL::SSL::SSLError)
    end
  end
  private_constant :RedisStore
end
