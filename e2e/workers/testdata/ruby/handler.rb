require_relative "actions"

def work(job)
  details = { error: job.previous_error, last_attempt: job.last_attempt?, enqueued_ms: (job.enqueued_at.to_r * 1000).to_i }
  act(job.body, JSON.generate({ **job.to_h.slice(:queue, :id, :attempt, :trace, :group, :key), **details }), job)
  raise Qserver::PermanentError, cause: RuntimeError.new(job.body[6..]) if job.body.start_with?("never ")
  raise Qserver::RetryLater, Float(job.body[6..]) if job.body.start_with?("later ")
  return unless job.body.start_with?("cancel ")

  Qserver::Client.new(job.body[7..]).cancel_batch(job.batch)
  raise "gave up"
end
