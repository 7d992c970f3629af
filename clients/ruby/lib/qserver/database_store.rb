# frozen_string_literal: true

module Qserver
  # Active Record's primary database as it was configured at boot, as a store of StoreWatch. Its login may change.
  class DatabaseStore
    WORD = "database"
    SERVER = %i[adapter host hostaddr port socket].freeze # the settings that tell servers apart
    CONNECT_TIMEOUT = 4 # seconds for each thread that competes for the global VM lock, as drivers count those waits
    ERRORS = /\A(ActiveRecord|PG|Mysql2|Trilogy)::/ # the names of their classes
    READ_ONLY_CODES = ["PG::ReadOnlySqlTransaction", 1290, 1792, 1836].freeze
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

    # Returns the number of an error of Mysql2 or Trilogy, or else its class, of which PostgreSQL has one for each code.
    def self.code(error)
      name = error.class.name
      name&.start_with?("Mysql2::", "Trilogy::") ? error.try(:error_number) || error.try(:error_code) : name
    end

    def initialize(config)
      @config = @renewed = config
      @written = false
    end

    def name = "the database"
    def word = WORD

    # Returns whether the database has accepted writes or refused one. If not, it may be read-only by design.
    def written? = @written

    # Returns a copy for a job whose note expects writes. Other jobs may not need them.
    def expecting_writes = dup.tap { |copy| copy.written = true }

    # Returns whether the process has used any database of its server, such as a tenant's, or a job's error and its
    # causes suggest that it tried.
    def in_use?(causes = [])
      @used ||= pools.any? { |pool| connected?(pool) }
      @written = true if refused_write?(causes)
      @wanted ||= causes.grep(::ActiveRecord::NoDatabaseError).any? { _1.message.include?(@config.database.to_s) }
      @used || blamed?(causes)
    end

    def refused_write?(causes) = causes.any? { |cause| READ_ONLY_CODES.include?(DatabaseStore.code(cause)) }

    # A primary that does not exist, and that no job has asked for, is a placeholder for its server's other databases.
    def refusal
      refusal_by_any(logins).tap { @wanted = true }
    rescue ::ActiveRecord::NoDatabaseError
      others = pools.map(&:db_config).select { |config| same_server?(config) && !same_database?(config) }
      raise if @wanted || others.empty?

      refusal_by_any(others)
    end

    # A database that is at its limit of connections, or has a new password, can still serve those that the jobs have.
    # Returns whether pooled_refusal can overrule refusal. If so, it frees the current thread's connection for that.
    def offer_connection(causes)
      pool = DatabaseStore.pool # a job may replace it at any time
      return false if blamed?(causes) || !connected?(pool)

      pool.release_connection unless pool.active_connection?&.transaction_open?
      pool.connections.to_a.any? { |connection| !connection.in_use? } # or else the pool would add one
    end

    def pooled_refusal = DatabaseStore.pool.with_connection { |connection| refusal_on(connection) }
    def drop_idle_connections = DatabaseStore.pool&.flush(-1)

    protected

    attr_writer :written

    private

    # Before Rails 7.1, a failure to connect is a NoDatabaseError if PostgreSQL's message contains the database's name.
    def blamed?(causes)
      refused_write?(causes) ||
        causes.any?(::ActiveRecord::ConnectionNotEstablished) || causes.any?(::ActiveRecord::NoDatabaseError)
    end

    def pools(base = ::ActiveRecord::Base) = base.connection_handler.connection_pool_list(base.default_role)
    def connected?(pool) = pool && same_server?(pool.db_config) && pool.connections&.any?
    def same_server?(other) = server(other) == server(@config)
    def same_database?(other) = same_server?(other) && other.database == @config.database
    def server(config) = config.configuration_hash.values_at(*SERVER).map(&:to_s)

    # The application may have renewed its login since the boot, but a job may also have switched to a tenant's.
    def logins
      current = DatabaseStore.pool&.db_config
      @renewed = current if current && same_database?(current)
      [@renewed, @config].uniq(&:configuration_hash)
    end

    # Returns nil if any of the settings works. It connects anew, because a job can leave its own connection broken or
    # read-only.
    def refusal_by_any(configs)
      config, *others = configs
      reason = begin
        connection = connect(config)
        refusal_on(connection) or return
      rescue StandardError
        raise if others.empty?
      ensure
        connection&.disconnect!
      end
      others.empty? ? reason : refusal_by_any(others)
    end

    def refusal_on(connection)
      connection.verify!
      read_only = read_only?(connection)
      @written = true if read_only == false
      "it is read-only" if read_only && @written && !@config.replica?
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
