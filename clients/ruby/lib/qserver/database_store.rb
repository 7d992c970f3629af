# frozen_string_literal: true

module Qserver
  # The primary database of Active Record, as a store of StoreWatch. It counts once the process has used it.
  class DatabaseStore
    CONNECT_TIMEOUT = 4 # seconds
    MYSQL_READ_ONLY_ERRORS = [1290, 1792, 1836].freeze
    MYSQL_QUERY = "SHOW GLOBAL VARIABLES WHERE Variable_name IN ('read_only', 'innodb_read_only')"
    # A role or a connection that is read-only by its own setting is meant to be.
    POSTGRESQL_QUERY = <<~SQL
      SELECT current_setting('transaction_read_only') FROM pg_settings
      WHERE name = 'default_transaction_read_only'
        AND NOT (setting = 'on' AND source IN ('user', 'database user', 'client', 'session'))
    SQL

    def name = "the database"

    # Returns whether the process has used the database. A job's error can be the only sign of that.
    def in_use?(error = nil)
      pool = primary_pool or return false

      @pool = pool if @pool || pool.connections.any? || failed_to_connect?(error)
      !@pool.nil?
    end

    # Learns from a job's error whether the application uses the database, and whether it writes to it.
    def note_failure(error)
      @written = true if in_use?(error) && refused_write?(error)
    end

    # Returns whether the error comes from a write that this database has refused because it is read-only.
    def refused_write?(error)
      return false unless @pool

      chain = causes(error)
      source = chain.grep(::ActiveRecord::StatementInvalid).last.try(:connection_pool)
      (source.nil? || source.equal?(@pool)) && chain.any? { |cause| read_only_error?(cause) }
    end

    # It uses a new connection, because a job can leave its own broken or read-only. A database that was never known to
    # be written may be read-only by design.
    def refusal
      return unless @pool

      connection = connect
      connection.verify!
      read_only = read_only?(connection)
      @written = true if read_only == false
      "it is read-only" if read_only && @written && !@pool.db_config.replica?
    ensure
      connection&.disconnect!
    end

    # Closes the connections that no other thread and no transaction is using. Returns whether there were any.
    def drop_connections
      before = @pool.connections.size
      own = @pool.active_connection?
      @pool.release_connection if own && !own.transaction_open?
      @pool.flush(-1)
      @pool.connections.size < before
    rescue StandardError
      false # the application has replaced the pool
    end

    private

    def primary_pool
      return unless defined?(::ActiveRecord::Base)

      base = ::ActiveRecord::Base
      base.connection_handler.retrieve_connection_pool(base.name, role: base.default_role, shard: base.default_shard)
    end

    # Before Rails 7.1, an attempt to connect leaves nothing in the pool, and each driver raises its own errors.
    def failed_to_connect?(error)
      causes(error).any? { |cause| cause.backtrace&.any?(%r{/active_record/connection_adapters/.*new_connection}) }
    end

    def causes(error) = Enumerator.produce(error, &:cause).take_while(&:itself)

    def read_only_error?(error)
      case error.class.name
      when "PG::ReadOnlySqlTransaction" then true
      when /\AMysql2::/ then MYSQL_READ_ONLY_ERRORS.include?(error.try(:error_number))
      when /\ATrilogy::/ then MYSQL_READ_ONLY_ERRORS.include?(error.try(:error_code))
      else false
      end
    end

    def connect
      config = @pool.db_config
      settings = config.configuration_hash.merge(connect_timeout: CONNECT_TIMEOUT)
      return config.adapter_class.new(settings) if config.respond_to?(:adapter_class)

      ::ActiveRecord::Base.public_send(config.adapter_method, settings) # before Rails 7.2
    end

    # Returns nil if the database cannot tell, or does not permit the question.
    def read_only?(connection)
      case connection.adapter_name
      when /postg/i then connection.select_value(POSTGRESQL_QUERY, "SCHEMA") == "on"
      when /mysql|trilogy/i then connection.select_rows(MYSQL_QUERY, "SCHEMA").any? { |_, value| value != "OFF" }
      end
    rescue ::ActiveRecord::StatementInvalid
      raise unless connection.active?
    end
  end
  private_constant :DatabaseStore
end
