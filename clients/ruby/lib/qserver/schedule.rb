# frozen_string_literal: true

require "zlib"

module Qserver
  # Translates a schedule that Fugit understands, such as "every day at 3am", into the server's crontab form.
  module Schedule
    class << self
      # zone applies if the text names none. seed fixes random fields such as 0~59, so that all workers agree on them.
      # Raises ArgumentError if the text is invalid or the server cannot express it.
      def line(text, zone:, seed: "")
        cron = parse(text.to_s, seed)
        return interval(cron) unless cron.seconds == [0]

        if cron.monthdays && cron.weekdays && cron.original.include?("&")
          raise ArgumentError, "the server cannot require both a day and a weekday; for the first Monday, write mon#1"
        end

        [field(cron.minutes, 60), field(cron.hours, 24), days(cron.monthdays), field(cron.months),
         weekdays(cron.weekdays), cron.timezone ? zone_name(cron.timezone) : zone].join(" ")
      end

      private

      def parse(text, seed)
        require "fugit"
        cron = ::Fugit.parse(text, multi: :fail, random: Random.new(Zlib.crc32(seed)))
        return cron if cron.is_a?(::Fugit::Cron)

        raise ArgumentError, 'expected a recurring schedule, such as "every day at 3am" or "0 3 * * *"'
      rescue LoadError => e
        raise ArgumentError, %(reading it requires Fugit: add gem "fugit" to the Gemfile (#{e.message}))
      rescue ArgumentError, RuntimeError => e
        raise ArgumentError, e.message unless e.message.include?("multiple crons")

        raise ArgumentError, "expected times that fit one cron line: use a task for each"
      end

      # The server's crontab form has no seconds, but its intervals do.
      def interval(cron)
        seconds = cron.seconds || [*0..59]
        gaps = [*seconds, seconds.first + 60].each_cons(2).map { |from, to| to - from }.uniq
        around_the_clock = [cron.minutes, cron.hours, cron.monthdays, cron.months, cron.weekdays].none?
        return "every #{gaps.first}s" if gaps.one? && around_the_clock

        raise ArgumentError,
              'the server supports seconds only as an even interval around the clock, such as "every 15 seconds"'
      end

      # Ranges and steps keep the line within the server's limit. A day field gets no size, because a leading * changes
      # its meaning.
      def field(values, size = nil)
        return "*" unless values

        values = values.sort
        step = values[1].to_i - values[0]
        return "*/#{step}" if size && values.size > 2 && values == 0.step(size - 1, step).to_a

        runs = values.slice_when { |from, to| to > from + 1 }
        runs.map { |run| run.size > 2 ? "#{run.first}-#{run.last}" : run }.join(",")
      end

      def days(values)
        return "*" unless values

        from_end, from_start = values.partition(&:negative?)
        [*(field(from_start) if from_start.any?), *from_end.map { |day| day == -1 ? "L" : "L#{day + 1}" }].join(",")
      end

      def weekdays(values)
        return "*" unless values

        values.map do |day, week|
          case week
          when nil then day
          when -1 then "#{day}#L"
          when 1..5 then "#{day}##{week}"
          else
            raise ArgumentError,
                  "the server cannot count weeks with % or #-2: run the task weekly, and check the date in the job"
          end
        end.join(",")
      end

      # The server knows offsets only as the zones Etc/GMT-N, whose sign is reversed.
      def zone_name(zone)
        return zone.name if ::TZInfo::Timezone.all_identifiers.include?(zone.name)

        hours, rest = zone.current_period.utc_total_offset.divmod(3600)
        raise ArgumentError, "expected a time zone such as Asia/Kolkata, not #{zone.name}" unless rest.zero?

        format("Etc/GMT%+d", -hours)
      end
    end
  end
end
