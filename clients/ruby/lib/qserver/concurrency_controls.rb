# frozen_string_literal: true

module Qserver
  # Provides Solid Queue's limits_concurrency where that gem is absent. The adapter reads the same attributes from
  # either.
  module ConcurrencyControls
    # The class methods of a job.
    module Declaration
      # key and group are strings, symbols, or procs that receive the job's arguments. The group defaults to the job's
      # class. A duration is accepted but not needed, because a slot ends with its job's lease.
      def limits_concurrency(key:, to: 1, group: proc { self.class.name },
                             duration: nil, on_conflict: :block) # rubocop:disable Lint/UnusedMethodArgument
        raise ArgumentError, "on_conflict: expected :block or :discard" unless %i[block discard].include?(on_conflict)
        if on_conflict == :discard && (to || 1) != 1
          raise ArgumentError, "#{self}: expected to: 1 with on_conflict: :discard"
        end

        self.concurrency_group = group
        self.concurrency_key = key
        self.concurrency_limit = to
        self.concurrency_on_conflict = on_conflict
      end
    end

    def self.included(base)
      base.class_attribute :concurrency_group, :concurrency_key, instance_accessor: false
      base.class_attribute :concurrency_limit, :concurrency_on_conflict
      base.extend(Declaration)
    end

    # Returns the name under which the job is limited, or nil.
    def concurrency_key
      return unless self.class.concurrency_key

      group, key = [self.class.concurrency_group, self.class.concurrency_key].map do |part|
        part.is_a?(Proc) ? instance_exec(*arguments, &part) : part
      end

      key = [key.class.name, key.id] if defined?(::ActiveRecord::Base) && key.is_a?(::ActiveRecord::Base)
      [group, key].compact.join("/")
    end
  end
end

ActiveSupport.on_load(:active_job) { include Qserver::ConcurrencyControls unless defined?(::SolidQueue::Engine) }
