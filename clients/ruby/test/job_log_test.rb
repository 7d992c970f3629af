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
