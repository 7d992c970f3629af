# Reads calls of Producer's methods as JSON arrays from standard input, and writes each result to descriptor 3.
require_relative "environment"

module Producer
  THREADS = 5 # as in a web server
  BATCH = 1000

  class << self
    # Creates the backend's tables, and returns the versions.
    def setup
      ActiveRecord::Migration.verbose = false
      case ADAPTER
      when :qserver then "Rails #{Rails.version} on Ruby #{RUBY_VERSION}"
      when :sidekiq then "Sidekiq #{Sidekiq::VERSION} on Redis #{Sidekiq.default_configuration.redis_info.fetch("redis_version")}"
      when :solid_queue
        load SolidQueue::Engine.root.join("lib/generators/solid_queue/install/templates/db/queue_schema.rb")
        "Solid Queue #{SolidQueue::VERSION} on #{postgres}"
      when :delayed_job
        migrate_delayed_job
        "delayed_job #{Gem.loaded_specs.fetch("delayed_job").version} on #{postgres}"
      end
    end

    # Returns the number of jobs that the backend holds. Sidekiq does not hold running jobs.
    def pending
      case ADAPTER
      when :qserver then ActiveJob::Base.queue_adapter.client.counts("default").values.sum
      when :sidekiq then Sidekiq::Queue.new.size
      when :solid_queue then SolidQueue::ReadyExecution.count + SolidQueue::ClaimedExecution.count
      when :delayed_job then Delayed::Job.count
      end
    end

    # These enqueue count jobs of a class, numbered from first, and return the seconds.
    def single(name, first, count)
      type = Object.const_get(name)
      timed { count.times { |i| type.perform_later(first + i) } }
    end

    def bulk(name, first, count)
      type = Object.const_get(name)
      timed { (first...first + count).each_slice(BATCH) { |numbers| ActiveJob.perform_all_later(numbers.map { |n| type.new(n) }) } }
    end

    # Enqueues jobs at a steady rate. Each carries the time when it was due, so a slow enqueue counts as delay.
    def pace(type, rate, count)
      start = now
      Array.new(THREADS) do |thread|
        Thread.new do
          thread.step(count - 1, THREADS) do |number|
            due = start + number.fdiv(rate)
            sleep([due - now, 0].max)
            Object.const_get(type).perform_later(number, due)
          end
        end
      end.each(&:join)
      nil
    end

    # Returns the seconds to enqueue a job with that many rows: as an array, and as one string of JSON.
    def payload(count)
      rows = Array.new(count) { |i| [i + 1, format("user%07d", i), i % 997] }
      [timed { NoopJob.perform_later(rows) }, timed { NoopJob.perform_later(JSON.generate(rows)) }]
    end

    private

    def timed
      GC.start
      start = now
      yield
      now - start
    end

    def postgres = "PostgreSQL #{ActiveRecord::Base.lease_connection.select_value("show server_version").split.first}"

    def migrate_delayed_job
      template = Gem.find_files("generators/delayed_job/templates/migration.rb").first
      migration = ERB.new(File.read(template)).result_with_hash(migration_version: "[7.2]")
      eval(migration, TOPLEVEL_BINDING) # rubocop:disable Security/Eval -- what the gem's generator would write
      CreateDelayedJobs.migrate(:up)
    end
  end
end

results = IO.new(3, "w").tap { |io| io.sync = true }
$stdin.each_line { |line| results.puts(JSON.generate(Producer.public_send(*JSON.parse(line)))) }
