# The jobs of rails_test.go.
class Order < ActiveRecord::Base; end
class Transient < StandardError; end
class Obsolete < StandardError; end

class Current < ActiveSupport::CurrentAttributes
  attribute :user
end

class BacklogJob < ActiveJob::Base
  def perform = event("backlog")
end

# Needs the application's cache, to which it keeps a connection.
class CacheJob < ActiveJob::Base
  cattr_accessor :cache

  def perform
    cache.call("INCR", "jobs")
    event("backlog #{self.class}")
  end
end

class CacheRetryOnJob < CacheJob
  retry_on RedisClient::ConnectionError, wait: 0
end

class CacheOneRetryJob < CacheJob
  sidekiq_options retry: 1
end

# Its first argument is Ruby code, in which args holds the others.
class CodeJob < ActiveJob::Base
  def perform(code, *args) = eval(code, binding.tap { |scope| scope.local_variable_set(:args, args) }) # rubocop:disable Security/Eval
end

# Ends a scenario from the queue with the lowest priority, and reports what is left.
class LastJob < ActiveJob::Base
  queue_as :last

  def perform
    left = SIDEKIQ ? [Sidekiq::RetrySet.new.size + Sidekiq::ScheduledSet.new.size, Sidekiq::DeadSet.new.size] : counts
    event("left: #{left.first} delayed, #{left.last} dead")
  end

  def counts = queue_adapter.client.counts("default").values_at(:delayed, :dead)
end

# Returns once the delayed jobs are in their queue.
class DueJob < ActiveJob::Base
  def perform
    if SIDEKIQ
      Sidekiq::RetrySet.new.each(&:add_to_queue)
      poller = Sidekiq::Scheduled::Enq.new(Sidekiq.default_configuration)
      poller.enqueue_jobs && sleep(0.01) until Sidekiq::ScheduledSet.new.size.zero?
    else
      sleep 0.01 until queue_adapter.client.counts("default")[:delayed].zero?
    end
  end
end

class FailingJob < ActiveJob::Base
  retry_on Transient, wait: 0, attempts: 3
  retry_on(IOError, wait: 0, attempts: 2, queue: :high) { |_, error| event("gave up on #{error.class}") }
  retry_on RangeError, wait: 1.hour
  discard_on(Obsolete, ActiveJob::DeserializationError) { |_, error| event("discarded #{error.class}") }
  rescue_from(KeyError) { |error| event("rescued #{error.class}") }
  after_discard { |_, error| event("after_discard #{error.class}") }

  def perform(error, failures = 99)
    event("#{error} #{executions} in #{queue_name}")
    raise error if executions <= failures
  end
end

class CallbackJob < ActiveJob::Base
  %i[enqueue perform].each do |step|
    send(:"before_#{step}") do
      event("before_#{step} #{arguments.first}")
      throw :abort if arguments.first == "no #{step}"
    end
    send(:"around_#{step}") { |_, inner| event("around_#{step}") && inner.call }
    send(:"after_#{step}") { event("after_#{step} with #{provider_job_id ? "an" : "no"} ID") }
  end

  def perform(name) = event("perform #{name}")
end

class OnceJob < ActiveJob::Base
  sidekiq_options retry: 0

  def perform = event("once") && raise(Transient)
end

# As if the class had been removed since the enqueue.
class RemovedJob < ActiveJob::Base
  def serialize = super.merge("job_class" => "MissingJob")
end

# Logs what an error tracker would get. Sidekiq wraps the exception in one of its own.
class Tracker
  def report(error, **) = event("reported #{(error.cause || error).class}")
end
