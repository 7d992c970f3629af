# A worker for ActiveJob: ruby activejob_worker.rb config/environment.rb QUEUE…
#
# The first argument is a Ruby file that loads the application, and with it qserver_adapter.rb. docs/workers.md has the environment
# variables and what the worker does about failures.
abort "usage: ruby activejob_worker.rb config/environment.rb QUEUE…" if ARGV.length < 2
APPLICATION, *QUEUES = ARGV
LEASE = Integer(ENV.fetch("LEASE", 30))
BACKOFF = Integer(ENV.fetch("BACKOFF", 5))
WAIT = 3000 # ms; below the timeout of the connection
require File.expand_path(APPLICATION)

# Takes the first job of the first queue that has one. If none has, it waits for all of them.
def take(queue)
  QUEUES.each do |name|
    messages = queue.reserve("#{name}/lease=#{LEASE}")
    return messages if messages.any?
  end
  queue.reserve(*QUEUES.map { |name| "#{name}/t=#{WAIT}/lease=#{LEASE}" })
end

def connect = ActiveJob::Base.queue_adapter.connect

# Runs the block while a thread with a connection of its own extends the leases.
def extending(messages)
  thread = Thread.new do
    queue = nil
    loop do
      sleep LEASE / 3.0
      queue ||= connect
      messages.each { |message, _| queue.touch(message, LEASE) }
    rescue SystemCallError, IOError => e
      warn "lease: #{e.message}"
      queue = nil
    end
  end
  yield
ensure
  thread.kill.join
end

# Does a job, and acks it or says why it failed. After an error for which ActiveJob has already retried the job, it is dead.
def perform(queue, message, body)
  job = JSON.parse(body)
  ActiveJob::Base.execute(job)
rescue StandardError, ScriptError => e
  warn e.full_message
  retried = job&.fetch("exception_executions", nil)&.any?
  place = ActiveSupport::BacktraceCleaner.new.clean(e.backtrace).first # in the application
  queue.fail("#{message}/#{retried ? "bury" : "backoff=#{BACKOFF}"}", "#{e.class}: #{e.message}\n#{place}")
else
  queue.delete(message)
end

stop = false
%w[TERM INT].each { |signal| trap(signal) { stop = true } }

queue = nil
until stop
  begin
    queue ||= connect
    messages = take(queue)
    next if messages.empty?

    extending(messages) do
      messages.each do |message, body|
        ended = stop ? queue.delete("#{message}/release=0") : perform(queue, message, body)
        ended or warn "#{message}: the lease was over, the job will run again"
      end
    end
  rescue SystemCallError, IOError => e
    warn "#{QUEUES.first}: #{e.message}"
    queue = nil
    sleep 1
  end
end
