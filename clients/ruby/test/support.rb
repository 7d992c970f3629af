# Helpers for tests with a server. QSERVER_URL and TEST_HTTP are the addresses of a scratch server.
require "json"
require "minitest"
require "net/http"
require "qserver"

module Support
  def client = @client ||= Qserver::Client.new
  def queue = name
  def counts = client.counts(queue).reject { |_, count| count.zero? }

  def api(method, path, body = nil)
    response = Net::HTTP.new(*ENV.fetch("TEST_HTTP").split(":"), nil).send_request(method, "/api/v1/#{path}", body && JSON.generate(body))
    JSON.parse(response.tap(&:value).body)
  end

  def configure(**settings) = api("PATCH", "queues/#{queue}/settings", settings)
  def failed_attempts = api("GET", "queues/#{queue}").fetch("failed_attempts_total")
  def messages(state) = api("GET", "queues/#{queue}/messages?state=#{state}").fetch("messages")

  # Removes the ready jobs, and returns their first arguments.
  def take_arguments
    arguments = []
    while (job = client.reserve(queue, lease: 600))
      arguments << JSON.parse(job.body).fetch("arguments").first
      client.ack(job)
    end
    arguments
  end

  def await(what)
    deadline = Qserver::Backoff.now + 120
    until (result = yield)
      flunk "timed out waiting for #{what}" if Qserver::Backoff.now > deadline
      sleep 0.05
    end
    result
  end
end
