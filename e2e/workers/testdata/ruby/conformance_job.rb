require Rails.root.join("../actions").to_s

class ConformanceJob < ApplicationJob
  def perform(body) = provider_job_id ? act(body) : raise("no provider_job_id")
end
