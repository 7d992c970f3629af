# frozen_string_literal: true

require_relative "config_file"
require_relative "recurring_task"

module Qserver
  # The worker processes that Solid Queue's config/queue.yml or Sidekiq's config/sidekiq.yml describes.
  class WorkerConfig
    FILES = %w[config/queue.yml config/sidekiq.yml config/sidekiq.yml.erb].freeze
    SIDEKIQ_KEYS = %i[queues concurrency capsules timeout].freeze
    # These configure what qserver does not need, such as polling and daemonizing.
    IDLE_SIDEKIQ_KEYS = %i[verbose pidfile logfile daemon tag labels environment require strict poll_interval_average
                           average_scheduled_poll_interval].freeze
    IDLE_DISPATCHER_KEYS = %i[polling_interval batch_size concurrency_maintenance
                              concurrency_maintenance_interval].freeze
    private_constant :FILES, :SIDEKIQ_KEYS, :IDLE_SIDEKIQ_KEYS, :IDLE_DISPATCHER_KEYS

    # Hashes of queues, weights, threads and processes.
    attr_reader :workers
    # Seconds, or nil if the file's format has no such setting.
    attr_reader :shutdown_timeout

    class << self
      # Reads the given file, or else the one that the application has. The block receives warnings.
      # threads overrides the file, but as in Sidekiq not a capsule's own concurrency, which may keep its jobs serial.
      def load(path = nil, threads: nil, &log)
        path = path ? File.expand_path(path) : find
        new(ConfigFile.new(path || FILES.first, optional: !path, &log), threads)
      end

      private

      # Returns nil if only its recurring tasks show that the application comes from Solid Queue, whose defaults then
      # apply.
      def find
        chosen = ENV.fetch("SOLID_QUEUE_CONFIG", "")
        found = chosen.empty? ? FILES.select { |name| ::Rails.root.join(name).exist? } : [chosen]
        return if found.empty? && RecurringTask.file?
        if found.empty?
          raise ArgumentError, "expected queues on the command line, or in config/queue.yml or config/sidekiq.yml"
        end
        raise ArgumentError, "the application has #{found.join(" and ")}: choose one with --file" if found.size > 1

        found.first
      end
    end

    def initialize(file, threads)
      @file = file
      @threads = threads
      @workers = sidekiq? ? read_sidekiq : read_solid_queue
    end

    private

    def sidekiq?
      name = File.basename(@file.to_s)
      keys = @file.content.keys | @file.section.to_h.keys
      name.include?("sidekiq") || (name != "queue.yml" && !keys.include?(:workers) && (keys & SIDEKIQ_KEYS).any?)
    end

    def read_solid_queue
      settings = @file.section || @file.content.reject { |_, value| value.is_a?(Hash) && value.key?(:workers) }
      @file.check_keys(settings.compact, %i[workers dispatchers scheduler])
      check_other_processes(settings)

      if (settings.keys & %i[workers dispatchers scheduler]).empty?
        @file.warn("no workers for the environment #{::Rails.env}, so Solid Queue's default worker reads every queue")
        return [solid_queue_worker({})]
      end

      workers = list(settings, :workers).map { |worker| solid_queue_worker(worker) }
      workers.reject! { |worker| worker[:processes].zero? }
      workers.any? ? workers : @file.invalid("expected at least one worker process for the environment #{::Rails.env}")
    end

    def check_other_processes(settings)
      dispatchers = list(settings, :dispatchers)
      dispatchers.each { |dispatcher| @file.check_keys(dispatcher, IDLE_DISPATCHER_KEYS, "dispatchers") }

      scheduler = @file.mapping(settings[:scheduler], "scheduler").select { |_, value| value }
      @file.check_keys(scheduler, %i[polling_interval], "scheduler")
    end

    def list(settings, key)
      entries = settings[key] || []
      @file.invalid("#{key}: expected a list, in which each entry starts with -") unless entries.is_a?(Array)
      entries.map { |entry| @file.mapping(entry, key.to_s) }
    end

    def solid_queue_worker(worker)
      @file.check_keys(worker, %i[queues threads processes polling_interval], "workers")
      { queues: solid_queue_queues(worker[:queues]), weights: nil,
        threads: @threads || @file.integer(worker.fetch(:threads, 3), "threads", min: 1),
        processes: @file.integer(worker.fetch(:processes, 1), "processes", min: 0) }
    end

    def solid_queue_queues(value)
      names = Array(value).flat_map { |entry| name(entry).split(",") }.map(&:strip).reject(&:empty?)
      return ["*"] if names.empty? || names.include?("*") # Solid Queue disregards the names beside it

      ignored, valid = names.uniq.partition { |queue| queue.chop.include?("*") }
      ignored.each { |queue| @file.warn("queues: #{queue} is ignored, because * is supported only at the end") }
      valid.any? ? valid : @file.invalid("queues: expected a name, * or a prefix such as mail*")
    end

    def read_sidekiq
      settings = @file.content.merge(@file.section.to_h)
      @file.check_keys(settings.reject { |key, value| environment?(key, value) }, SIDEKIQ_KEYS + IDLE_SIDEKIQ_KEYS)

      @shutdown_timeout = @file.integer(settings[:timeout] || 25, "timeout", min: 0)
      concurrency = settings[:concurrency] || ENV.fetch("RAILS_MAX_THREADS", 5)
      threads = @threads || @file.integer(concurrency, "concurrency", min: 1)
      capsules = @file.mapping(settings[:capsules], "capsules").to_h do |key, capsule|
        @file.check_keys(@file.mapping(capsule, "capsule #{key}"), %i[queues concurrency], "capsule #{key}")
        [key, capsule.to_h]
      end

      { default: settings.slice(:queues), **capsules }.values.map do |capsule|
        count = capsule[:concurrency] ? @file.integer(capsule[:concurrency], "concurrency", min: 1) : threads
        { **sidekiq_queues(capsule[:queues]), threads: count, processes: 1 }
      end
    end

    def environment?(key, value)
      return true if [::Rails.env, "development", "test", "staging", "production"].include?(key.to_s)

      value.is_a?(Hash) && (value.keys & SIDEKIQ_KEYS).any?
    end

    # An entry is NAME, [NAME, WEIGHT] or "NAME,WEIGHT". Without any weight the order is strict; otherwise the default
    # weight is 1.
    def sidekiq_queues(value)
      pairs = Array(value).map do |entry|
        queue, weight, *rest = entry.is_a?(Array) ? entry : name(entry).split(",")
        @file.invalid("queues: expected a name or [name, weight], not #{entry.inspect}") if rest.any?
        [name(queue).strip, @file.integer(weight || 0, "the weight of #{queue}", min: 0)]
      end

      weights = pairs.group_by(&:first).transform_values { |same| same.sum { |_, weight| [weight, 1].max } }
      weighted = pairs.any? { |_, weight| weight.positive? }
      { queues: pairs.empty? ? ["default"] : weights.keys, weights: (weights if weighted) }
    end

    def name(value)
      return value.to_s if [String, Symbol, Integer].include?(value.class)

      @file.invalid("queues: expected a name, not #{value.inspect}")
    end
  end
end
