# frozen_string_literal: true

require_relative "blame"

module Qserver
  # The Redis that Sidekiq is configured for, and that of REDIS_URL, as a store of StoreWatch. Any other Redis may be
  # optional. It needs the gem redis-client, on which Sidekiq 7 and redis 5 are built.
  class RedisStore
    class << self
      # Returns the store to check after this error, or else for a job's note. It is nil if that Redis does not count.
      def for(error)
        require "redis-client" # the application may load it only in a job
        url = ::RedisClient.config(url: ENV.fetch("REDIS_URL", nil), protocol: 2)
        configs = [*sidekiq_config]
        configs << url if configs.none? { |config| same?(url, config) }

        used = error.try(:config)
        if used.is_a?(::RedisClient::Config::Common) # not that of a cluster
          configured = configs.find { |config| same?(config, used) }
          return configured && new([used], fallback: configured)
        end

        # Only a note proves that an application has a Redis at the default address.
        chosen = configs.select { |config| ENV.key?("REDIS_URL") || !same?(url, config) }
        new(chosen.empty? && !error ? configs : chosen, url: url)
      rescue StandardError, LoadError
        nil # this process lacks the gem, or a setting is invalid
      end

      private

      def address(config) = config.sentinel? ? config.name : config.path || [config.host, config.port]

      # With Sentinel, the URL's host is the master's name, as in redis://mymaster/0.
      def same?(config, other)
        address(config) == address(other) || (other.sentinel? && !config.sentinel? && other.name == config.host)
      end

      # This does not connect. The pool is a new one, because jobs can exhaust Sidekiq's.
      def sidekiq_config
        return unless defined?(::Sidekiq.default_configuration)

        @sidekiq_config ||= ::Sidekiq.default_configuration.new_redis_pool(1).with(&:config)
      end
    end

    # fallback replaces a refused login. url is the config that has only what REDIS_URL gives.
    def initialize(configs, fallback: nil, url: nil)
      @configs = configs
      @fallback = fallback
      @url = url
    end

    def name = "Redis"

    def refusal(writes)
      @configs.each do |config|
        probe(config)
      rescue StandardError => e
        next if config.equal?(@url) ? lacks_setting?(e) : works_as_configured?(e)

        raise if Blame.of(e) && (writes || !e.is_a?(::RedisClient::ReadOnlyError))
      end
      nil
    end

    private

    # With XX, the command stores nothing, but Redis refuses it whenever it would refuse a write.
    def probe(config)
      client = ::RedisClient.new(config)
      client.call_once("SET", "qserver-probe", "1", "XX")
    ensure
      client&.close
    end

    def works_as_configured?(error)
      @fallback && Blame::REDIS_REFUSED_CLIENT.match?(error.message) && probe(@fallback).then { true }
    rescue ::RedisClient::Error
      false
    end

    # Returns whether the error may only mean that the application adds to the URL: a password, settings of TLS, or the
    # Sentinels of a master's name, which has no port.
    def lacks_setting?(error)
      return URI(ENV.fetch("REDIS_URL", "")).port.nil? if error.cause.is_a?(SocketError)

      error.message.start_with?("NOAUTH") || [error, error.cause].any?(::OpenSSL::SSL::SSLError)
    end
  end
  private_constant :RedisStore
end
