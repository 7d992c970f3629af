require_relative "actions"

def work(job) = act(job.body, JSON.generate({ **job.to_h.slice(:queue, :id, :attempt, :trace, :group, :key), error: job.previous_error }))
