# frozen_string_literal: true

require_relative "backoff"
require_relative "errors"

module Qserver
  # Limits how many threads or fibers use connections at once. They take turns in their order of arrival.
  class Slots
    UNINTERRUPTED = { Object => :never }.compare_by_identity.freeze # Ruby copies any other hash at each use
    private_constant :UNINTERRUPTED

    def initialize(size)
      @size = size
      @mutex = Mutex.new # guards @pid and @line
      @line = [] # a condition for each caller. The first @size have a slot
    end

    # Runs the block in a slot, or raises UnavailableError if none becomes free in time.
    def hold(seconds)
      request(seconds) do |granted|
        next yield if granted

        raise UnavailableError, "qserver is unavailable, nothing was sent (the client's #{@size} connections are busy)"
      end
    end

    # Yields whether it got a slot in time.
    def request(seconds)
      turn = ConditionVariable.new
      yield @mutex.synchronize { enter(turn, seconds) }
    ensure
      # A request's timeout must not leak the slot.
      Thread.handle_interrupt(UNINTERRUPTED) { @mutex.synchronize { leave(turn) } }
    end

    private

    def enter(turn, seconds)
      @line.clear unless @pid == Process.pid # the other threads do not survive a fork
      @pid = Process.pid
      return true if @line.push(turn).size <= @size

      deadline = Backoff.now + seconds
      while (left = deadline - Backoff.now).positive?
        turn.wait(@mutex, [left, 3600].min)
        return true if @line.index(turn) < @size
      end
      false
    end

    def leave(turn)
      index = @line.index(turn) or return
      @line.delete_at(index)
      @line[@size - 1]&.signal if index < @size
    end
  end
end
