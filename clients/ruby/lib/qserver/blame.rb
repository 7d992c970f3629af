# frozen_string_literal: true

require_relative "give_back"

module Qserver
  # An error by which a store's client reports the store's own failure: a lost connection, a refusal to write, or a
  # timeout. Classes are compared by name, because the application may lack their gems.
  class Blame
    DATABASE = "database"
    REDIS = "redis"
    # By the name of a class or module, or by MySQL's error number.
    UNAVAILABLE = {
      DATABASE => %w[ActiveRecord::ConnectionNotEstablished ActiveRecord::NoDatabaseError ActiveRecord::QueryAborted
                     PG::ConnectionBad PG::UnableToSend PG::ConnectionException PG::OperatorIntervention
                     PG::TooManyConnections Mysql2::Error::ConnectionError Mysql2::Error::TimeoutError
                     Trilogy::ConnectionError SQLite3::CantOpenException] + [1040, 1049, 1053, 1203, 1226],
      REDIS => %w[RedisClient::ConnectionError RedisClient::DeadlineExceededError]
    }.freeze
    REFUSED_WRITES = (%w[PG::ReadOnlySqlTransaction PG::DiskFull] + [1021, 1036, 1114, 1290, 1792, 1836, 1874]).freeze
    LOCK_WAIT_TIMEOUT = 1205 # MySQL's drivers give it the class of a timeout
    PREVENTED_BY_OPTION = 1290 # which may also be --secure-file-priv
    # Before Redis 7, a script's error has the code in the middle.
    REDIS_REFUSED_WRITE = /(\A|: +-)(READONLY|OOM|MISCONF|NOREPLICAS) /
    REDIS_REFUSED_CLIENT = /\A(BUSY |LOADING|(MASTER|CLUSTER)DOWN|WRONGPASS|NOAUTH|ERR (AUTH|invalid pass|max number))/
    # These blame the client that they have interrupted. Its frame is the first that does more than wait.
    TIME_LIMITS = %w[Qserver::TimeoutError Timeout::Error Timeout::ExitException].freeze
    WAITING = %r{\A<internal:|/(timeout|socket|monitor|buffering)\.rb:|/lib/connection_pool|/active_support/}
    CLIENTS = {
      DATABASE => %r{/active_record/connection_adapters/|/(gems|vendor_ruby)/(pg|mysql2|trilogy|sqlite3)(-\d|/)},
      REDIS => %r{/redis_client[/.]|/gems/(redis|sidekiq)-\d}
    }.freeze
    # These timeouts are no sign of a lost connection.
    SLOW = (%w[ActiveRecord::StatementTimeout ActiveRecord::QueryCanceled ActiveRecord::ConnectionTimeoutError
               PG::QueryCanceled] + TIME_LIMITS).freeze

    # Returns the first Blame of each store among the error and its causes, up to the cause stop.
    def self.all(error, stop = nil)
      causes = Enumerator.produce(error, &:cause).take_while { |cause| cause && !cause.equal?(stop) }
      causes += causes.flat_map { |cause| cause.class.name&.start_with?("Redlock::") ? cause.try(:errors).to_a : [] }
      causes.filter_map { |cause| of(cause) }.uniq(&:word)
    end

    def self.of(error)
      kinds = error.class.ancestors.map(&:name)
      kinds << (error.try(:error_number) || error.try(:error_code)) if (kinds & %w[Mysql2::Error Trilogy::Error]).any?
      return if kinds.include?(LOCK_WAIT_TIMEOUT)
      return if kinds.include?(PREVENTED_BY_OPTION) && !GiveBack::READ_ONLY.match?(error.message.b)
      return new(DATABASE, error, refused_write: true) if (kinds & REFUSED_WRITES).any?

      reply = error.message.b if kinds.include?("RedisClient::Error")
      return new(REDIS, error, refused_write: true) if REDIS_REFUSED_WRITE.match?(reply)
      return new(REDIS, error) if REDIS_REFUSED_CLIENT.match?(reply)

      frame = error.backtrace&.map(&:b)&.grep_v(WAITING)&.first if (kinds & TIME_LIMITS).any?
      word = CLIENTS.keys.find { |store| (kinds & UNAVAILABLE[store]).any? || CLIENTS[store].match?(frame) }
      new(word, error) if word
    end

    # The word names the store in hints and notes. The summary goes into the job's note.
    attr_reader :word, :cause, :summary

    def initialize(word, cause, refused_write: false)
      @word = word
      @cause = cause
      @kinds = cause.class.ancestors.map(&:name)
      @summary = GiveBack.summary("#{cause.class}: #{Protocol.reason(cause.message.to_s).strip}")
      @summary = "read-only: #{@summary}" if refused_write && !writes?
    end

    def writes? = GiveBack::READ_ONLY.match?(summary)
    def missing_database? = @kinds.include?("ActiveRecord::NoDatabaseError")
    def lost_connection? = !writes? && (@kinds & SLOW).empty?
  end
  private_constant :Blame
end
