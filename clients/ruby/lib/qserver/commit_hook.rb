# frozen_string_literal: true

require "active_support/lazy_load_hooks"

module Qserver
  # Sends jobs once all open database transactions have committed.
  #
  # After a commit callback has raised, ActiveRecord skips the remaining after_commit blocks, which would lose their
  # jobs. It still notifies every record, so the hook joins the transactions as a record. It joins last, because a job
  # may depend on the other records' commit callbacks: Active Storage uploads its files there.
  class CommitHook
    # Notes which job classes opt out. Rails' own default is the same value, and other adapters depend on it.
    module OptOut
      def enqueue_after_transaction_commit=(setting)
        # Rails 8.0 turns a configured true into false, and also :default, which leaves the choice to the adapter.
        configured = ::Rails.try(:application)&.config.try(:active_job) if defined?(::Rails) && self == ActiveJob::Base
        waits = [true, :default].include?(configured&.enqueue_after_transaction_commit)
        self.qserver_sends_at_once = [false, :never].include?(setting) && !waits
        super
      end
    end

    # Returns whether the job has to wait for a commit.
    def self.defers?(job)
      return false unless defined?(::ActiveRecord.after_all_transactions_commit) && !::ActiveRecord.autoload?(:Base)

      !job.class.qserver_sends_at_once && ::ActiveRecord.all_open_transactions.any?
    end

    # The block receives a hash that the hooks of one commit share. If it raises, the transaction raises after the other
    # hooks. If any of the transactions rolls back, on_rollback is called instead, once.
    def initialize(on_rollback: nil, &block)
      @block = block
      @on_rollback = on_rollback

      transactions = ::ActiveRecord.all_open_transactions
      @open = transactions.size
      transactions.each do |transaction|
        transaction.before_commit { transaction.connection.add_transaction_record(self) }
        transaction.after_rollback { rolledback! }
      end

      ::ActiveRecord.after_all_transactions_commit { raise @error if @error }
      Thread.current[:qserver_commit] = nil # all hooks of a commit are created before the first one runs
    end

    def committed!(**)
      @open -= 1
      return unless @open.zero?

      shared = Thread.current[:qserver_commit] ||= {}
      @block.call(shared)
    rescue StandardError => e
      @error = e
    end

    def rolledback!(**)
      @on_rollback&.call
      @on_rollback = nil
    end

    def trigger_transactional_callbacks? = false
  end
end

ActiveSupport.on_load(:active_job) do
  class_attribute :qserver_sends_at_once, instance_accessor: false, instance_predicate: false
  singleton_class.prepend(Qserver::CommitHook::OptOut) if respond_to?(:enqueue_after_transaction_commit=)
end
