# worker.rb PROCESSES THREADS runs the workers of Solid Queue or delayed_job.
require_relative "environment"

processes, threads = ARGV.map { |word| Integer(word) }
if ADAPTER == :solid_queue
  SolidQueue::Supervisor.start(workers: [{ queues: "default", processes: processes, threads: threads, polling_interval: 0.1 }],
                               dispatchers: [{ polling_interval: 1, batch_size: 500 }], skip_recurring: true)
else
  # delayed_job has no threads. Its default pause of 5 s between polls would miss a delay of 1 s at any rate.
  # The pauses average 0.5 s. Equal ones would keep all processes polling at the same moment after a suspension.
  Delayed::Worker.before_fork
  count = processes * threads
  count.times do |index|
    fork do
      Delayed::Worker.after_fork
      Delayed::Worker.new(sleep_delay: 0.25 + (0.5 * (index + 0.5) / count)).start
    end
  end
  Process.waitall
end
