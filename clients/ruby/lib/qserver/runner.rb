# frozen_string_literal: true

require "fiber" unless Fiber.method_defined?(:alive?)
require_relative "backoff"
require_relative "errors"

module Qserver
  # Calls a handler on a reusable thread, so that a job that times out or ends its thread cannot take the worker with it.
  class Runner
    def initialize(handler, timeout)
      @handler = handler
      @timeout = timeout
      @pid = Process.pid
      @mutex = Mutex.new # guards @running and @error
      @finished = ConditionVariable.new
    end

    # Returns the job's exception, or nil if it succeeded. Either way, the handler is no longer running.
    def call(job)
      @running = true
      start unless @thread&.alive?
      @jobs << job
      return time_out unless wait

      stop if @error.is_a?(ThreadError) # it may be exiting, and must not be given the next job
      @error
    end

    # Like call, but on the current thread and without the timeout.
    def perform(job)
      finish(@handler.call(job))
      nil
    rescue Exception => e # rubocop:disable Lint/RescueException -- exit and stack overflows are failures too
      Process.pid == @pid ? e : raise # the job forked
    end

    # Unlike an exception, Thread#kill cannot be rescued. The job's ensure clauses still run.
    def stop
      @jobs&.close # ends the thread even if an ensure clause cancels the kill by raising
      @thread&.kill&.join
    end

    # Like stop, but from any thread and without waiting. The call in progress returns an error once the job has ended.
    def interrupt = @thread&.kill

    private

    def start
      @jobs = Thread::Queue.new
      @thread = Thread.new do
        while (job = @jobs.pop)
          perform_and_signal(job)
        end
      end
    end

    def wait
      deadline = Backoff.now + @timeout if @timeout
      @mutex.synchronize do
        while @running
          remaining = deadline - Backoff.now if deadline
          return false if remaining&.negative?

          @finished.wait(@mutex, remaining)
        end
      end
      true
    end

    def time_out
      error = TimeoutError.new("the job exceeded its timeout of #{@timeout} s")
      error.set_backtrace(@thread.backtrace)
      stop
      error
    end

    def perform_and_signal(job)
      error = ThreadError.new("the job ended its thread")
      error = perform(job)
    ensure
      @mutex.synchronize do
        @error = error
        @running = false
        @finished.signal
      end
    end

    # Waits for the threads and futures that a job returned. Work that it cannot wait for makes the job a dead letter: a retry
    # would return the same, and might repeat work that is done.
    def finish(result)
      parts = Array === result ? result : [result]
      parts.each { |part| finish_part(part) }
    ensure
      parts&.grep(Thread)&.each(&:kill) # they must not run beside the retry
    end

    def finish_part(part)
      if Thread === part
        finish(part.value)
      elsif Enumerator === part || (Fiber === part && part.alive?)
        raise PermanentError, cause: TypeError.new("the handler returned unfinished work: #{part.class}")
      elsif defines?(part, :wait!) && defines?(part, :value!) # concurrent-ruby
        part.execute if defines?(part, :unscheduled?) && part.unscheduled?
        finish(part.value!)
      end
    end

    # respond_to? would not do: Hashie::Mash, ActiveSupport::OrderedOptions and null objects claim any method.
    def defines?(object, name) = Object === object && Kernel.instance_method(:class).bind_call(object).public_method_defined?(name)
  end
end
