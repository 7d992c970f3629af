# frozen_string_literal: true

require "fiber" unless Fiber.method_defined?(:alive?)
require_relative "backoff"
require_relative "errors"

module Qserver
  # Runs jobs on the thread that reserves them, and watches that thread, which a job or its timeout may end.
  class Runner
    # A job's rescue clause for StandardError must not catch it.
    class Abandoned < Exception; end # rubocop:disable Lint/InheritException
    private_constant :Abandoned

    def initialize(handler, timeout)
      @handler = handler
      @timeout = timeout
      @pid = Process.pid
      @mutex = Mutex.new # guards @job, @deadline and @killed, so that the thread is killed only during a job
    end

    # Runs the block, which calls perform, on a new thread. If that thread ends during a job, it returns the job and an
    # error.
    def watch(&block)
      @job = @killed = @expiry = nil
      thread = Thread.new do
        @thread = Thread.current
        @thread.report_on_exception = false # join raises it
        catch(self) { block.call }
      end

      nil until thread.join(@timeout && enforce_timeout)
      [@job, @expiry || ThreadError.new("the job ended its thread")] if @job
    end

    # Returns the job's exception, or nil if it succeeded.
    def perform(job)
      @mutex.synchronize do
        @job = job
        @performer = Thread.current
        @deadline = Backoff.now + @timeout if @timeout
      end

      error = call(job.dup)
      raise error || SystemExit unless Process.pid == @pid # the job forked, and its child must not go on as a worker

      @mutex.synchronize do
        throw(self) if @killed # an ensure clause can cancel a kill by raising
        @job = nil
      end
      error
    rescue Abandoned => e # it has arrived just after the job's end
      @job = nil
      e
    end

    # Makes Job#lost? true for the running job, if any.
    def ask_to_stop = @job&.reservation&.interrupt

    # Ends the running job, if any, without waiting for it.
    def interrupt = @mutex.synchronize { kill if @job }

    # Raises in a job that interrupt has not ended, because it runs inline or hangs in an ensure clause.
    def abandon
      @mutex.synchronize do
        @job&.reservation&.abandon # the job may rescue the exception, and return
        @performer.raise(Abandoned) if @job
      end
    end

    private

    def call(job)
      finish(@handler.call(job))
      nil
    rescue Exception => e # rubocop:disable Lint/RescueException -- exit and stack overflows are failures too
      e
    end

    # Unlike an exception, Thread#kill cannot be rescued. The job's ensure clauses still run.
    def kill = @killed = @thread&.kill

    # Returns the seconds until the next check, or nil if the thread is killed.
    def enforce_timeout
      @mutex.synchronize do
        remaining = @job ? @deadline - Backoff.now : @timeout
        return remaining if remaining.positive?

        @expiry = TimeoutError.new("the job exceeded its timeout of #{@timeout} s")
        @expiry.set_backtrace(@thread.backtrace)
        kill
        nil
      end
    end

    # Waits for the threads and futures that a job returned. Work that it cannot wait for makes the job a dead letter: a
    # retry would return the same, and might repeat work that is done.
    def finish(result)
      case result
      when nil, true, false, Integer, String, Symbol then return # looking for the methods of a future is slow
      end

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
    def defines?(object, name)
      Object === object && Kernel.instance_method(:class).bind_call(object).public_method_defined?(name)
    end
  end
end
