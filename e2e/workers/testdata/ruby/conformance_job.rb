require Rails.root.join("../actions").to_s

class ConformanceJob < ApplicationJob
  def perform(body) = provider_job_id ? act(body) : raise("no provider_job_id")

  class Limited < ConformanceJob
    limits_concurrency key: ->(_, group) { group }, group: nil
    retry_on RuntimeError, wait: Integer(ENV.fetch("RETRY_DELAY", 1000)) / 1000, attempts: Integer(ENV.fetch("RETRIES", 100)) + 1

    def perform(body, _group) = super(body)
  end
end
