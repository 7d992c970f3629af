# frozen_string_literal: true

require "active_support/core_ext/array/wrap"
require_relative "config_file"
require_relative "schedule"

module Qserver
  # An entry of Solid Queue's config/recurring.yml.
  class RecurringTask
    KEYS = %i[schedule class command args kwargs queue priority description].freeze
    # Rails generates this task. qserver keeps no finished jobs or batches.
    CLEANUP = /\A\s*(::)?SolidQueue::(Job|Batch)\.clear_finished_in_batches(\([^;\n]*\))?\s*\z/
    private_constant :KEYS, :CLEANUP

    attr_reader :key

    class << self
      def path = ::Rails.root.join(ENV.fetch("SOLID_QUEUE_RECURRING_SCHEDULE", nil).presence || "config/recurring.yml")

      # A file that the variable names must exist, or a typing error would remove every task.
      def file? = path.exist? || ENV["SOLID_QUEUE_RECURRING_SCHEDULE"].present?
      def skip? = !ENV.fetch("SOLID_QUEUE_SKIP_RECURRING", "").match?(/\A(|0|f|false|off)\z/i)

      # Reads the tasks of the current environment. The block receives warnings.
      def load(&log)
        file = ConfigFile.new(path, &log) if file?
        @tasks = (file ? read(file) : []).to_h { |task| [task.key, task] }
        @tasks.values
      end

      # Returns the task with this key, or nil. The file is read only once.
      def [](key)
        load unless @tasks
        @tasks[key]
      end

      private

      # Without a section for this environment, the top level holds the tasks, beside the sections of other
      # environments.
      def read(file)
        (file.section || file.content).filter_map do |key, entry|
          other_environment = !file.section && entry.is_a?(Hash) && entry.values.compact.all?(Hash)
          next if entry.nil? || other_environment

          if !entry.is_a?(Hash) || !entry.key?(:schedule)
            file.warn("#{key} is ignored, because it has no schedule")
            next
          end

          new(key.to_s, entry, file) unless CLEANUP.match?(entry[:command].to_s)
        end
      end
    end

    def initialize(key, entry, file)
      file.check_keys(entry, KEYS, key)
      @key = key
      @entry = entry
      @file = file
    end

    # Returns the Ruby code that the task runs, or nil if it has a job class.
    def command = (@entry[:command].to_s.presence if @entry[:class].blank?)

    # Returns a new job for one run.
    def job
      job = command ? command_job : job_class.new(*arguments)
      job.queue_name = job.class.queue_name_from_part(@entry[:queue]) if @entry[:queue].present?
      job.priority = @file.integer(@entry[:priority], "#{key}: priority") if @entry[:priority].present?
      job
    end

    # Returns the schedule in the server's form. The default time zone is Solid Queue's.
    def line
      zone = ::SolidQueue.try(:time_zone) if defined?(::SolidQueue)
      zone ||= Time.find_zone!(::Rails.application.config.time_zone).tzinfo.name
      Schedule.line(@entry[:schedule], zone: zone, seed: key)
    rescue ArgumentError => e
      invalid("schedule #{@entry[:schedule].inspect}: #{e.message}")
    end

    # Returns a problem's description, which starts with the file and the task.
    def explain(problem) = problem.start_with?("#{@file}: ") ? problem : "#{@file}: #{key}: #{problem}"

    private

    def invalid(text) = raise(ArgumentError, explain(text))

    def command_job
      if command.match?(/\bSolidQueue::/) && !defined?(::SolidQueue)
        invalid("its command needs Solid Queue, which is not loaded: remove the task")
      end
      RecurringCommandJob.new(key)
    end

    def job_class
      invalid("expected class or command") if @entry[:class].blank?
      type = @entry[:class].to_s.safe_constantize
      return type if type.is_a?(Class) && type < ActiveJob::Base

      invalid("class: expected an ActiveJob class, not #{@entry[:class]}")
    end

    # A final hash holds keyword arguments. The copy keeps a job that changes its arguments from affecting the next run.
    def arguments
      values = Array.wrap(@entry[:args]).deep_dup
      values << @file.mapping(@entry[:kwargs], "#{key}: kwargs").deep_dup if @entry[:kwargs].present?
      values.last.is_a?(Hash) ? [*values[0...-1], Hash.ruby2_keywords_hash(values.last)] : values
    end
  end
end
