# A worker with a shutdown timeout and no supervisor. qserver-worker would start one, which signals a job by killing its thread.
require "qserver"
require_relative "handler"

lease, shutdown_timeout, *queues = ARGV
Qserver::Worker.new(queues, lease: Integer(lease), shutdown_timeout: Integer(shutdown_timeout)) { |job| work(job) }.run
