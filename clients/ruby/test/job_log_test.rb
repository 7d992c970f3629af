# What the server's job log keeps of jobs and mail that Rails has enqueued.
require_relative "test_helper"
TestServer.start("-job-log", "1MiB", "-job-log-mask", "iban")
require_relative "support"
require "logger"
require "active_support/all"
require "action_mailer"
require "active_job/queue_adapters/qserver_adapter"

ActiveJob::Base.queue_adapter = :qserver
ActiveJob::Base.logger = Logger.new(nil)

class AccountMailer < ActionMailer::Base
  cattr_accessor :received

  def greet(user, text); end
  def reset(user, token, _options = {}) = self.received = [user, token]
end

class OwnDeliveryJob < ActionMailer::MailDeliveryJob; end

class OwnMailer < AccountMailer
  self.delivery_job = OwnDeliveryJob

  def reset(user, *) = [user, super]
end

class PayJob < ActiveJob::Base
  def perform(user, note = nil, iban, cents: 0); end
end

class RevokeJob < ActiveJob::Base
  def perform(user, *tokens); end
end

class LoginJob < ActiveJob::Base
  prepend(Module.new { def perform(*args) = [args, super] })

  def perform(password_reset_email, credentials); end
end

class ChangingJob < ActiveJob::Base
  def perform(user); end
end

class JobLogTest < Minitest::Test
  include Support

  # Runs the next job with ActiveJob alone, as a worker of any version does, and returns its entry.
  def entry
    job = client.reserve(queue, lease: 600)
    ActiveJob::Base.execute(JSON.parse(job.body))
    client.ack(job)
    await("the entry") { api("GET", "job-log?id=#{job.id}").dig("jobs", 0, "attempts", 0) }
  end

  def logged_arguments(job)
    job.enqueue(queue: queue)
    entry.fetch("arguments")
  end

  def enqueue_all(jobs)
    jobs.each { |job| job.queue_name = queue }
    ActiveJob::Base.queue_adapter.enqueue_all(jobs)
  end

  def test_mail
    [AccountMailer, OwnMailer].product([false, true], %i[deliver_later deliver_later!]) do |mailer, params, deliver|
      AccountMailer.received = nil
      (params ? mailer.with(shop: 1) : mailer).reset(7, "hunter2", to: "ann").public_send(deliver, queue: queue)

      logged = entry
      assert_equal "#{mailer}#reset", logged.fetch("class")
      assert_includes logged.fetch("arguments"), "7, [masked], "
      assert_includes logged.fetch("arguments"), 'to: "ann"'
      assert_equal [7, "hunter2"], AccountMailer.received
    end
  end

  def test_optional_and_keyword_parameters
    assert_equal "7, [masked], cents: 5", logged_arguments(PayJob.new(7, "DE89", cents: 5))
    assert_equal '7, "rent", [masked]', logged_arguments(PayJob.new(7, "rent", "DE89"))
  end

  def test_mixed_batch
    mail = ->(action) { OwnDeliveryJob.new("AccountMailer", action, "deliver_now", args: [7, "hi"]) }
    wanted = {
      PayJob.new(7, "DE89") => "7, [masked]",
      PayJob.new(7, "rent", "DE89") => '7, "rent", [masked]',
      PayJob.new(7, "DE89", cents: 5) => "7, [masked], cents: 5",
      RevokeJob.new(7, "hunter2", "hunter3") => "7, [masked], [masked]",
      mail.call("greet") => '7, "hi"',
      mail.call("reset") => "7, [masked]"
    }

    enqueue_all(wanted.keys)
    wanted.each_value { |arguments| assert_includes entry.fetch("arguments"), arguments }
  end

  def test_a_batch_inspects_a_class_once
    calls = 0
    trace = TracePoint.new(:c_call) { |call| calls += 1 if call.method_id == :instance_method && call.self == PayJob }
    trace.enable { enqueue_all(Array.new(10) { |user| PayJob.new(user, "DE89") }) }

    assert_equal 1, calls, "lookups of perform for 10 jobs"
  end

  def test_class_changed_between_batches
    enqueue_all([ChangingJob.new(7)])
    assert_equal "7", entry.fetch("arguments")

    ChangingJob.prepend(Module.new { def perform(token); end })
    enqueue_all([ChangingJob.new("hunter2")])
    assert_equal "[masked]", entry.fetch("arguments")
  end

  def test_splat
    assert_equal "7#{", [masked]" * 60}", logged_arguments(RevokeJob.new(7, *Array.new(60, "hunter2")))
  end

  def test_wrapped_method
    assert_equal '"ann@example.com", pin: [masked]', logged_arguments(LoginJob.new("ann@example.com", pin: 1234))
  end

  def test_retry
    assert_equal "7, [masked]", logged_arguments(ActiveJob::Base.deserialize(PayJob.new(7, "DE89").serialize))
  end
end
