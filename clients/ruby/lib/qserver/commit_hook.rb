# frozen_string_literal: true

require "active_support/lazy_load_hooks"

module Qserver
  # Sends jobs once all open database transactions have committed.
  #
  # After a commit callback has raised, ActiveRecord skips the remaining after_commit blocks, which would lose their
  # jobs. It still notifies every record, so the hook joins the transactions as a record. It joins last, because a job
  # may depend on the other records' commit callbacks: Active Storage uploads its files there.
  class CommitHook
    PQTRANS_INERROR = 3
    private_constant :PQTRANS_INERROR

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

    # Rails postpones the enqueue of a class that asks for it, before the adapter sees the job. It would lose the job if
    # a commit callback raised, and the running job's own retry in a rollback. A BatchBlock waits for the commit itself.
    module Postponement
      private

      def raw_enqueue
        setting = self.class.enqueue_after_transaction_commit
        return super unless setting && queue_adapter.is_a?(ActiveJob::QueueAdapters::QserverAdapter)

        diverted = JobCopies.of(self) || BatchLink.of(self)&.block
        return ActiveJob::Enqueuing.instance_method(:raw_enqueue).bind_call(self) if diverted

        postpones = setting == :always || (setting == true && ActiveJob::VERSION::MAJOR >= 8)
        return super unless postpones && CommitHook.defers?(self)

        options = [scheduled_at, queue_name, priority] # retry_job restores them
        current_locale = I18n.locale
        queue_adapter.postpone(self) do
          self.scheduled_at, self.queue_name, self.priority = options
          I18n.with_locale(current_locale) { super() }
        end
      end
    end

    # Rails 8.1 also postpones perform_all_later. That runs no callbacks, so the adapter's jobs skip Rails' wrapper.
    module BulkPostponement
      def perform_all_later(*jobs)
        ours, others = jobs.flatten.partition { _1.queue_adapter.is_a?(ActiveJob::QueueAdapters::QserverAdapter) }
        super(others)
        chain = Enumerator.produce(method(:perform_all_later), &:super_method)
        chain.find { _1.owner == ActiveJob::EnqueueAfterTransactionCommit::ActiveJobMethods }.super_method.call(ours)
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
        transaction.before_commit { join(transaction.connection) }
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

    private

    # After a statement has failed, PostgreSQL answers COMMIT with a rollback, which Active Record takes for a success.
    # raw_connection would disable lazy transactions.
    def join(connection)
      failed = connection.instance_variable_get(:@raw_connection).try(:transaction_status) == PQTRANS_INERROR
      failed ? rolledback! : connection.add_transaction_record(self)
    end
  end
end

ActiveSupport.on_load(:active_job) do
  class_attribute :qserver_sends_at_once, instance_accessor: false, instance_predicate: false
  next unless respond_to?(:enqueue_after_transaction_commit=)

  singleton_class.prepend(Qserver::CommitHook::OptOut)
  prepend Qserver::CommitHook::Postponement
  rails = ActiveJob::EnqueueAfterTransactionCommit
  rails::ActiveJobMethods.prepend(Qserver::CommitHook::BulkPostponement) if rails.const_defined?(:ActiveJobMethods)
end
