# frozen_string_literal: true

# A worker for ActiveJob: ruby activejob_worker.rb config/environment.rb QUEUE…
#
# The first argument loads the application, and with it qserver_adapter.rb or the gem. docs/workers.md lists the environment variables.
# Rails expects this module, and no side effect, when it eager-loads lib.
module ActivejobWorker
  def self.run(application = nil, *queues)
    abort "usage: ruby activejob_worker.rb config/environment.rb QUEUE…" if queues.empty?
    require File.expand_path(application)
    require "qserver/active_job_worker"
    require "qserver/cli"
    Qserver::CLI.start { Qserver::ActiveJobWorker.new(queues, **Qserver::CLI.options_from_variables) }
  end
end

ActivejobWorker.run(*ARGV) if $PROGRAM_NAME == __FILE__
