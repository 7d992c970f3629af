# Gives Rails 7.2 and 8.0 the wrapper that Rails 8.1 puts around perform_all_later when Active Record loads.
require "logger"
require "active_job"

module ActiveJob::EnqueueAfterTransactionCommit
  unless const_defined?(:ActiveJobMethods)
    def self.included(_) = ActiveJob.singleton_class.prepend(ActiveJobMethods)

    module ActiveJobMethods
      def perform_all_later(*jobs)
        later, now = jobs.flatten.partition { [true, :always].include?(_1.class.enqueue_after_transaction_commit) }
        super(now) if now.any?
        ActiveRecord.after_all_transactions_commit { super(later) } if later.any?
      end
    end
  end
end
