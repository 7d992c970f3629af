# The producer of ../../doc.go. Inside Rails it uses ActiveJob.
require "qserver"

def enqueue_messages(queue, bodies, bulk, options)
  @client ||= Qserver::Client.new
  return [@client.enqueue(queue, bodies.first, **options)] unless bulk

  @client.enqueue_all(bodies.map { |body| { queue: queue, body: body, **options } })
end

def enqueue_jobs(queue, bodies, bulk, options)
  jobs = bodies.map { |body| ConformanceJob.new(body.force_encoding("UTF-8")).set(queue: queue, wait: options[:delay]) }
  bulk ? ActiveJob.perform_all_later(jobs) : jobs.first.enqueue
  jobs.map(&:provider_job_id)
end

$stdout.sync = true
$stdin.binmode.each_line do |line|
  request = JSON.parse(line, symbolize_names: true)
  arguments = [request[:queue], request[:bodies].map { |body| body.to_s.unpack1("m") }, request[:bulk], request[:options] || {}]
  puts JSON.generate({ ids: defined?(Rails) ? enqueue_jobs(*arguments) : enqueue_messages(*arguments) })
rescue StandardError => e
  puts JSON.generate({ error: "#{e.class}: #{e.message}" })
end
