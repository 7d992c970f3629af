# frozen_string_literal: true

require "puma/plugin"
require_relative "../../qserver/puma_monitor"

Puma::Plugin.create do
  def start(launcher)
    events = launcher.events
    monitor = Qserver::PumaMonitor.new(launcher.restart_dir) { |text| launcher.log_writer.log("qserver: #{text}") }
    # Puma 7 renamed the events.
    renamed = events.respond_to?(:after_booted)
    names = renamed ? %i[after_booted before_restart after_stopped] : %i[on_booted on_restart on_stopped]
    names.zip(%i[start restart stop]) { |event, action| events.public_send(event) { monitor.public_send(action) } }
    at_exit { monitor.finish }
  end
end
