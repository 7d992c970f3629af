# frozen_string_literal: true

module Qserver
  # Jittered, doubling pauses between the attempts of one operation.
  class Backoff
    def self.now = Process.clock_gettime(Process::CLOCK_MONOTONIC)

    def initialize
      @started = Backoff.now
      @delay = 0.025
    end

    def elapsed = Backoff.now - @started

    def pause
      @delay = [@delay * 2, 0.5].min
      sleep(@delay * rand(0.5..1.0))
    end
  end
end
