# The jobs of record_test.go.
require "action_mailer"

def clock_ms = Process.clock_gettime(Process::CLOCK_MONOTONIC, :float_millisecond)

# What the current job has done.
class Work < ActiveSupport::CurrentAttributes
  attribute :values
end

class ReceiptMailer < ActionMailer::Base
  self.delivery_method = :test

  def paid(html, address)
    Work.values = [address]
    mail(from: "shop@example.com", to: address, subject: "Paid", body: html)
  end

  def shipped = paid("Shipped", params[:to])
end

class ExportJob < ActiveJob::Base
  def perform(report)
    Work.values = [report[:to]]
    SyncJob.perform_later("chained")
  end
end

class SyncJob < ActiveJob::Base
  retry_on Transient, wait: 0
  discard_on Obsolete, ActiveJob::DeserializationError
  before_perform { throw :abort if arguments == ["aborted"] }
  around_perform { |_, block| block.call unless arguments == ["locked"] }

  def perform(name)
    Work.values = [name]
    raise Transient if name == "retried" && executions == 1
    raise Obsolete if name == "discarded"
    raise IOError if name == "broken"

    sleep 0.02
  end
end

# Notes each attempt.
module Recording
  def perform_now
    Work.values = nil
    message = provider_job_id.to_i # an enqueue can change it
    started = clock_ms
    outcome = "failed"
    super.tap { |result| outcome = outcome_of(result) }
  ensure
    name = is_a?(ActionMailer::MailDeliveryJob) ? arguments.first(2).join("#") : self.class.name
    event(JSON.generate(message: message, class: name, outcome: outcome, values: Work.values, min_run_ms: clock_ms - started))
  end

  def outcome_of(result)
    return "handled" if result.is_a?(Exception)

    Work.values ? "succeeded" : "skipped"
  end
end
ActiveJob::Base.prepend(Recording)

html = "<p>Thank you for your order.</p>" * 100
ReceiptMailer.paid(html, "dora@example.com").deliver_later(queue: "default")
ReceiptMailer.with(to: "o'neil@example.com").shipped.deliver_later(queue: "default")
ExportJob.perform_later({ html: html, to: "finance@example.com" })
ActiveJob.perform_all_later(%w[plain 山田 retried discarded broken aborted locked].map { |name| SyncJob.new(name) })
order = Order.create!
SyncJob.perform_later(order)
order.destroy!
