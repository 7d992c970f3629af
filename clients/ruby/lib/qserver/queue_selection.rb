# frozen_string_literal: true

require_relative "backoff"
require_relative "queue_listing"

module Qserver
  # Decides which queues a worker reads, and in which order. Each selection belongs to one worker.
  class QueueSelection
    REFRESH = 1 # seconds between listings, at least
    REFRESH_COST = 30 # times the duration of a listing, so that thousands of queues are listed less often
    SKIP = 60 # seconds for which a queue with another application's message is left out
    GET_QUEUES = 200
    GET_BYTES = 7000 # of Protocol::MAX_LINE
    private_constant :REFRESH, :REFRESH_COST, :SKIP, :GET_QUEUES, :GET_BYTES

    # Queues are in priority order. A trailing * matches any suffix, unless wildcards is false: mail* stands for its
    # queues in alphabetical order, and * for all queues in random order. With weights, such as { "default" => 2 }, the
    # list is instead shuffled for each job, and an entry comes first in proportion to its weight, which defaults to 1.
    def initialize(queues, weights: nil, wildcards: true)
      @entries = Array(queues).map { |queue| Protocol.queue_name(queue) }.uniq
      raise ArgumentError, "a worker needs a queue" if @entries.empty?

      @weights = weights.to_h.to_h { |queue, weight| [Protocol.queue_name(queue), check_weight(queue, weight)] }
      @patterns = @entries.select { |entry| wildcards && entry.end_with?("*") }

      @mutex = Mutex.new # lets one thread refresh; the hashes are replaced, not modified
      @matches = {} # by pattern
      @permitted = {}
      @skipped = {}
      @reported = []
    end

    # Returns the lists of queues to try in turn, each short enough for one get. It yields warnings.
    def lists(url, &warning)
      other_thread_refreshes = @refresh_at && @mutex.locked? # all threads wait for the first listing
      @mutex.synchronize { refresh(url, &warning) if stale? } if stale? && !other_thread_refreshes
      known_lists(url)
    end

    # Like lists, but never contacts the server. The queue named by favor wins every random choice, but a strict order
    # still applies.
    def known_lists(url, favor: nil)
      return [order(favor)] if @patterns.empty?

      queues = order(favor).flat_map do |entry|
        next entry unless @matches.key?(entry)

        entry == "*" ? move_to_front(@matches[entry].shuffle, favor) : @matches[entry]
      end
      split(queues.uniq, url.prefix.bytesize)
    end

    # Reports whether a listing is due.
    def stale? = wildcards? && (@refresh_at.nil? || Backoff.now >= @refresh_at)

    def named?(queue) = @entries.include?(queue)

    # Leaves a queue out of the wildcards' matches for a while.
    def skip(queue)
      @mutex.synchronize do
        @skipped = @skipped.merge(queue => Backoff.now + SKIP)
        @matches = @matches.transform_values { |queues| queues - [queue] }
      end
    end

    # Makes the next refresh check the permissions again.
    def forget_permissions = @mutex.synchronize { @permitted = {} }

    def wildcards? = @patterns.any?
    def close = @listing&.close
    def to_s = @entries.join(",")

    private

    def check_weight(queue, weight)
      return weight if weight.is_a?(Integer) && weight.positive?

      raise ArgumentError, "weight of queue #{queue}: expected a positive integer"
    end

    # Sorting by exponentially distributed times is a weighted draw without replacement.
    def order(favor)
      return @entries if @weights.empty?

      drawn = @entries.sort_by { |entry| -Math.log(1 - rand) / @weights.fetch(entry, 1) }
      move_to_front(drawn, favor)
    end

    # Puts the queue, and the patterns that match it, ahead of the other entries.
    def move_to_front(entries, queue)
      return entries unless queue

      entries.partition { |entry| entry == queue || @matches[entry]&.include?(queue) }.flatten
    end

    def refresh(url, &warning)
      started = Backoff.now
      @listing ||= QueueListing.new(url)
      @skipped = @skipped.select { |_, time| time > started }

      counts = @listing.ready_counts.select { |queue, _| @patterns.any? { |pattern| match?(pattern, queue) } }
      # These are read as names, which they may be: a user without the permission count sees no queues.
      unmatched = @patterns.reject { |pattern| counts.any? { |queue, _| match?(pattern, queue) } }
      queues = permitted(counts.keys + unmatched, &warning) - @skipped.keys
      report_unmatched(unmatched, url, &warning)

      # Empty queues that do not fit in one get are left out until they have jobs.
      excess = [queues.size - GET_QUEUES, 0].max
      empty = queues.select { |queue| counts[queue]&.zero? }
      queues -= empty.last(excess)

      @matches = @patterns.to_h { |pattern| [pattern, queues.select { |queue| match?(pattern, queue) }] }
      @refresh_at = Backoff.now + [REFRESH, (Backoff.now - started) * REFRESH_COST].max.clamp(..SKIP)
    end

    def match?(pattern, queue) = queue.b.start_with?(pattern.b.chop)

    # One queue without permission would make the server refuse the whole get.
    def permitted(queues)
      fresh = @listing.permissions(queues - @permitted.keys)
      denied = fresh.reject { |_, allowed| allowed }.keys - @patterns
      if denied.any?
        yield "ignoring #{denied.size} queue(s) without the permission take: #{denied.first(10).join(", ")}"
      end
      @permitted = queues.to_h { |queue| [queue, fresh.fetch(queue) { @permitted[queue] }] }
      queues.select { |queue| @permitted[queue] }
    end

    def report_unmatched(patterns, url)
      (patterns - @reported).each do |pattern|
        @reported << pattern
        hint = "; #{url[:user]} needs the permissions count and take on its queues" if url[:user]
        yield "no queue matches #{pattern} yet#{hint}"
      end
    end

    # A name with a comma fits only at the start of a long list: see Protocol.command.
    def split(queues, prefix_size)
      bytes = 0
      queues.each_with_object([]) do |queue, lists|
        size = queue.bytesize + prefix_size + ",or=".size
        bytes += size
        if lists.empty? || lists.last.size == GET_QUEUES || bytes > GET_BYTES || queue.include?(",")
          lists << []
          bytes = size
        end
        lists.last << queue
      end
    end
  end
end
