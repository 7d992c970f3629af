# frozen_string_literal: true

require_relative "protocol"

module Qserver
  # What a job remembers of outages: a note at the end of its error, which the server returns with the next delivery.
  # An ordinary failure replaces the error, and so the note. The rule is in docs/store-outages.md.
  class GiveBack
    DELAYS = [5, 10, 15, 20, 25].freeze # seconds after each give-back, until a worker looks at the job again
    WAITS = [60, 240, 960, 3840, 18_000].freeze # seconds after each, until the job runs in spite of the check
    DELAY_WITHOUT_NOTE = 60 # seconds; nothing else limits the repeats of such a job
    NOTE = /\n?^waiting for (\w+): (.*)\ngive-back ([1-5]) at (\d+)(?: for reads)?\z/ # 2.0 wrote that suffix
    READ_ONLY = /read.?only/i # in the summary of a refused write

    def self.summary(reason) = Protocol.reason(reason)[/.*/].sub(/\A(.{170}).+/, '\1...')

    # The job's error without the note. It is empty if no attempt has failed.
    attr_reader :earlier_error
    # The word of the store that the job is waiting for, or nil without a note.
    attr_reader :store

    def initialize(error)
      note = NOTE.match(error&.scrub)
      @earlier_error = note ? note.pre_match : error.to_s.scrub
      @store, @summary, count, time = note&.captures
      @count = count.to_i
      @time = time.to_i
    end

    # Returns whether the store has refused the job's write.
    def writes? = READ_ONLY.match?(@summary)

    # Returns the delay with which to pass the job over.
    def delay = DELAYS[@count - 1]

    # Returns the delay of the next give-back, or nil if the job has none left.
    def next_delay = DELAYS[@count]

    # Returns whether the job stays unrun while its store is down. A run that would use an attempt also needs a sign
    # that the check is wrong: a success of the worker, whose last one was at the Unix time succeeded_at.
    def waits?(succeeded_at)
      return false unless @store

      Time.now.to_i < @time + WAITS[@count - 1] || (next_delay.nil? && succeeded_at <= @time)
    end

    # Returns the job's error after the next give-back. An earlier error stays in front, because other code reads it.
    def next_error(store, reason)
      note = "waiting for #{store}: #{GiveBack.summary(reason)}\ngive-back #{@count + 1} at #{Time.now.to_i}"
      return note if earlier_error.empty?

      "#{earlier_error.byteslice(0, Protocol::MAX_REASON - note.bytesize - 1).scrub("")}\n#{note}"
    end
  end
  private_constant :GiveBack
end
