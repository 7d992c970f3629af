# frozen_string_literal: true

module Qserver
  # Provides the class methods that the Sidekiq gem adds to ActiveJob, where that gem is absent. The worker reads the
  # same attributes from either.
  module SidekiqOptions
    # The class methods of a job.
    module Declaration
      def sidekiq_options(options = {})
        self.sidekiq_options_hash = sidekiq_options_hash.to_h.merge(options.transform_keys(&:to_s))
      end

      def sidekiq_retry_in(&block) = self.sidekiq_retry_in_block = block
      def sidekiq_retries_exhausted(&block) = self.sidekiq_retries_exhausted_block = block
    end

    class << self
      def included(base)
        base.class_attribute :sidekiq_options_hash, :sidekiq_retry_in_block, :sidekiq_retries_exhausted_block,
                             instance_accessor: false
        base.extend(Declaration)
      end

      # Returns how often a job of this class may be retried after an unhandled exception, or nil to leave that to the
      # queue.
      def retries(type)
        # The gem's method adds its default_job_options.
        options = type.try(:get_sidekiq_options) || type.try(:sidekiq_options_hash)
        limit = options&.fetch("retry", nil)
        limit == false ? 0 : Integer(limit, exception: false)
      end

      # Returns the declarations of a job class that have no effect.
      def ignored(type)
        defaults = ::Sidekiq.try(:default_job_options) if defined?(::Sidekiq)
        options = (type.try(:sidekiq_options_hash).to_a - defaults.to_a).map(&:first) - ["retry"]
        blocks = %w[sidekiq_retry_in sidekiq_retries_exhausted].select { |name| type.try("#{name}_block") }
        [*("sidekiq_options #{options.join(", ")}" if options.any?), *blocks]
      end
    end
  end
end

ActiveSupport.on_load(:active_job) do
  include Qserver::SidekiqOptions unless defined?(::Sidekiq::Rails) || respond_to?(:sidekiq_options)
end
