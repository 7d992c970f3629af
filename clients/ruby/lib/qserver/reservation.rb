# frozen_string_literal: true

module Qserver
  # What a process knows about a job's reservation. The copies of a Job share it.
  class Reservation
    def lose = @lost = true

    # Reports whether the reservation is lost, and remembers that the handler has been told.
    def check_lost = @abandoned = !!@lost

    # Reports whether the handler may have stopped early.
    def abandoned? = !!@abandoned
  end
end
