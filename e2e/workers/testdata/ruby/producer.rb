# The producer of ../../doc.go. Inside Rails it uses ActiveJob.
require "qserver"

def enqueue_messages(queue, bodies, bulk, options)
  @client ||= Qserver::Client.new
  return [@client.cancel(queue, options[:key])] if options[:cancel]
  return [@client.cancel_batch(options[:batch])] if options[:cancel_batch]
  return @client.batch_info(options[:batch]).then { |status| [status.state, status.canceled] } if options[:batch_info]

  options[:at] &&= Time.at(options[:at])
  unique = options.delete(:unique)
  return @client.public_send(unique ? :add_all : :enqueue_all, bodies.map { |body| { queue: queue, body: body, **options } }) if bulk

  [unique ? @client.add(queue, bodies.first, **options) : @client.enqueue(queue, bodies.first, **options)]
end

def enqueue_jobs(queue, bodies, bulk, options)
  type = options[:group] ? ConformanceJob::Limited : ConformanceJob
  jobs = bodies.map { |body| type.new(body.force_encoding("UTF-8"), *options[:group]).set(queue: queue, wait: options[:delay]) }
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
