# frozen_string_literal: true

module Qserver
  # Active Record's primary database as it was configured at boot, as a store of StoreWatch. Its login may change.
  class DatabaseStore
    PLACE = %i[adapter host hostaddr port socket database].freeze # the settings that tell databases apart
    CONNECT_TIMEOUT = 4 # seconds for each thread that competes for the global VM lock, as drivers count those waits
    MYSQL_QUERY = "SHOW GLOBAL VARIABLES WHERE Variable_name IN ('read_only', 'innodb_read_only')"
    # A role or a connection that is read-only by its own setting is meant to be.
    POSTGRESQL_QUERY = <<~SQL
      SELECT current_setting('transaction_read_only') FROM pg_settings
      WHERE name = 'default_transaction_read_only'
        AND NOT (setting = 'on' AND source IN ('user', 'database user', 'client', 'session'))
    SQL

    def self.configured = (new(pool.db_config) if defined?(::ActiveRecord::Base) && pool)

    # Returns the current primary pool, which a job may have pointed at its tenant's database.
    def self.pool(base = ::ActiveRecord::Base)
      base.connection_handler.retrieve_connection_pool(base.name, role: base.default_role, shard: base.default_shard)
    end

    def initialize(config)
      @config = config
    end

    def name = "the database"

    # The application may have renewed its login since the boot.
    def refusal(writes)
      probe(@config, writes)
    rescue ::ActiveRecord::ConnectionNotEstablished, ::ActiveRecord::NoDatabaseError
      current = DatabaseStore.pool&.db_config
      raise if current.nil? || current.equal?(@config) || place(current) != place(@config)

      probe(current, writes)
    end

    def drop_idle_connections = DatabaseStore.pool&.flush(-1)

    private

    def place(config) = config.configuration_hash.values_at(*PLACE).map(&:to_s)

    # It connects anew, because a job can leave its own connection broken or read-only.
    def probe(config, writes)
      connection = connect(config)
      connection.verify!
      "it is read-only" if writes && !config.replica? && read_only?(connection)
    ensure
      connection&.disconnect!
    end

    def connect(config)
      timeout = CONNECT_TIMEOUT * Thread.list.count { |thread| thread.status == "run" }
      settings = config.configuration_hash.merge(connect_timeout: timeout)
      return config.adapter_class.new(settings) if config.respond_to?(:adapter_class)

      ::ActiveRecord::Base.public_send(config.adapter_method, settings) # before Rails 7.2
    end

    # Returns nil if the database cannot tell, or does not permit the question. TiDB says 0 where MySQL says OFF.
    def read_only?(connection)
      case connection.adapter_name
      when /postg/i then connection.select_value(POSTGRESQL_QUERY, "SCHEMA") == "on"
      when /mysql|trilogy/i then !connection.select_rows(MYSQL_QUERY, "SCHEMA").map(&:last).all?(/\A(OFF|0)\z/)
      end
    rescue ::ActiveRecord::StatementInvalid
      raise unless connection.active?
    end
  end
  private_constant :DatabaseStore
end
