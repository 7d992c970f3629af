# frozen_string_literal: true

require "optparse"
require_relative "worker"

module Qserver
  # The qserver-worker command.
  module CLI
    USAGE = <<~TEXT
      usage: qserver-worker [options] HANDLER QUEUE...

      HANDLER is a Ruby file that defines work(job), or a Rails application's config/environment.rb.
      Queues are in priority order, separated by spaces or commas.

    TEXT

    class << self
      def run(argv)
        options = {}
        file, *queues = parser.parse(argv, into: options)
        usage_error("a handler and a queue are required") if queues.empty?
        path = [file, "#{file}.rb"].find { |name| File.file?(name) } or usage_error("no such file: #{file}")
        ENV["QSERVER_URL"] = options[:url] if options[:url] # for the clients that jobs create
        require File.expand_path(path)
        start { build_worker(file, queues.join(",").split(",", -1), options) }
      rescue OptionParser::ParseError => e
        usage_error("#{e.reason}: #{e.args.first.to_s[/\A[^=]*/]}") # the value may hold a password
      end

      # Runs the worker that the block returns. Wrong settings end the process with a message.
      def start
        $stdout.flush.sync = true
        yield.run
      rescue ArgumentError, Error => e
        abort "qserver-worker: #{e.message}"
      end

      # Returns the options of the worker scripts: jobs on the main thread, with LEASE and BACKOFF. LEASE=0 selects the default.
      def options_from_variables
        options = ENV.slice("LEASE", "BACKOFF").to_h { |name, value| [name.downcase.to_sym, Float(value)] }.merge(inline: true)
        options[:lease]&.zero? ? options.except(:lease) : options
      end

      private

      def parser
        OptionParser.new(USAGE, 18, "  ") do |flags|
          flags.on("--url URL", "servers (default: QSERVER_URL, or 127.0.0.1:11211)")
          flags.on("--concurrency N", Integer, "jobs to run at once, in threads (default: 1)")
          flags.on("--lease S", Float, "seconds until a lost worker's job is released (default: 30)")
          flags.on("--timeout S", Float, "fail a job after this many seconds (default: none)")
          flags.on("--backoff S", Float, "first retry delay, doubling (default: the queue's backoff, or 5)")
          flags.on("--name NAME", "name on the dashboard (default: HOST:PID)")
        end
      end

      def build_worker(file, queues, options)
        main = TOPLEVEL_BINDING.receiver
        rails = defined?(::Rails.application) && File.basename(file, ".rb") == "environment" # any of its files may define work
        return Worker.new(queues, **options, &main.method(:work)) if !rails && main.respond_to?(:work, true)
        raise ArgumentError, "#{file} neither defines work(job) nor loads ActiveJob" unless defined?(::ActiveJob)

        require_relative "active_job_worker"
        ActiveJobWorker.new(queues, **options)
      end

      def usage_error(problem)
        warn "qserver-worker: #{problem}", parser.help
        exit 64
      end
    end
  end
end
