# The application of long_outage_test.go. Run it to enqueue a job for each line of its input.
require_relative "outage"

class TimedJob < ActiveJob::Base
  sidekiq_options retry: 0

  def qserver_group = ("group" if arguments.first.start_with?("group"))

  def perform(name)
    event("start #{name} #{Time.now.to_f}")
    raise "declined" if name.start_with?("declined")

    Order.create! unless name.start_with?("trickle")
    event("end #{name} #{Time.now.to_f}")
  end
end

$stdin.each_line(chomp: true) { |name| TimedJob.perform_later(name) } if $PROGRAM_NAME == __FILE__
