# The base of tests that write an application's configuration files.
require_relative "test_helper"
TestServer.start
require_relative "small_application"
require_relative "support"
require "fugit"
require "minitest/mock"
require "qserver/active_job_worker"
require "qserver/recurring"
require "qserver/worker_config"

class ReportJob < ActiveJob::Base
  cattr_accessor :runs
  queue_as :reports

  def perform(first = nil, format: nil) = runs << { first: first, format: format, id: job_id, at: enqueued_at, priority: priority }
end

class CheckedJob < ReportJob
  before_enqueue { throw :abort if arguments.first == "aborted" }
end

class SingleJob < ReportJob
  limits_concurrency key: :all, on_conflict: :discard
end

class FilesCase < Minitest::Test
  include Support
  CONFIG = Rails.application.config.qserver

  def setup
    @config = CONFIG.to_h
    @env = ENV.to_h
    @lines = []
    ReportJob.runs = []
    Rails.application.config.root = Dir.mktmpdir
    Rails.root.join("config").mkdir
    ActiveJob::Base.logger = ActiveSupport::TaggedLogging.new(Logger.new(@log = StringIO.new))
    connect(ENV.fetch("QSERVER_URL"))
  end

  def teardown
    @config.each { |setting, value| CONFIG[setting] = value }
    ENV.replace(@env)
    Rails.root.rmtree
  end

  def connect(url, **options) = ActiveJob::Base.queue_adapter = ActiveJob::QueueAdapters::QserverAdapter.new(url, **options)
  def write(file, text) = Rails.root.join("config", file).binwrite(text)
  def log = ->(line) { @lines << line }
  def assert_refused(text, type = ArgumentError, &block) = assert_includes(assert_raises(type, &block).message, text)

  # Runs a worker until the block returns true.
  def work(queues = queue, **options, &done)
    worker = Qserver::ActiveJobWorker.new(queues, logger: ActiveJob::Base.logger, backoff: 0.001, **options)
    thread = Thread.new { worker.run(signals: []) }
    await("the jobs", &done)
  ensure
    worker&.stop
    thread&.join
  end
end
