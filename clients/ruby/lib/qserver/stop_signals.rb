# frozen_string_literal: true

require_relative "backoff"

module Qserver
  # Recognizes a second stop signal. It is safe in a signal handler.
  class StopSignals
    REPEAT = 0.5 # seconds; a wrapper may pass on a Ctrl-C that has already arrived
    private_constant :REPEAT

    # Notes a signal, and returns whether it is a second one.
    def second? = Backoff.now - (@first_at ||= Backoff.now) > REPEAT
  end
end
