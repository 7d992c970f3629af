// Package cron computes when recurring jobs run. [Parse] turns a line of text into a [Spec], and [Spec.Next]
// returns the next run; start reading there. A line has one of these forms:
//
//	30 6 * * 1-5 Europe/Berlin    minute, hour, day of the month, month, weekday; as in crontab(5)
//	@daily Europe/Berlin          or @hourly, @weekly, @monthly, @yearly
//	every 10m                     counted from the last run
//	at 2030-01-02T03:04:05Z       once
//
// Parse also accepts other schedulers' spellings of these forms, such as "@every 1d" or "every day at 03:15".
//
// Without a time zone a line means UTC, so that it means the same on each server.
//
// Daylight saving time neither drops nor doubles a run. A line for specific hours follows the wall clock: if the
// clock skips 02:30, that run happens at the end of the gap, and if 02:30 occurs twice, the job runs only the first
// time. A line for every hour follows elapsed time, so it also runs during a repeated hour.
package cron

import (
	"errors"
	"fmt"
	"math/bits"
	"strings"
	"time"

	"github.com/netresearch/go-cron"
)

// MaxLine is the length of the longest line that Parse takes, in bytes.
const MaxLine = 256

// shortForms are crontab's names for lines.
var shortForms = map[string]string{
	"@hourly":  "0 * * * *",
	"@daily":   "0 0 * * *",
	"@weekly":  "0 0 * * 0",
	"@monthly": "0 0 1 * *",
	"@yearly":  "0 0 1 1 *",
}

// parser knows crontab's five fields, and L (last), W (nearest weekday) and # (nth weekday). It ORs the day fields (but
// see bothDaysMarker). It looks 40 years ahead: that is how long 29 February may take to come on the same weekday
// again.
var parser = cron.MustNewParser(cron.Minute | cron.Hour | cron.Dom | cron.Month | cron.Dow | cron.DowOrDom | cron.Extended).WithMaxSearchYears(40)

// Spec says when a job runs. Its zero value says never.
type Spec struct {
	fields *cron.SpecSchedule // nil for an interval or a single time
	zone   *time.Location
	every  time.Duration
	at     time.Time
	stored string
}

var (
	errLong = fmt.Errorf("it is longer than %d bytes", MaxLine)
	errForm = errors.New("write 'MINUTE HOUR DAY MONTH WEEKDAY [ZONE]', '@daily [ZONE]', 'every 10m' or 'at 2030-01-02T03:04:05Z'")
)

// Parse parses a line that a user wrote. A date that never occurs, such as 30 February, is an error.
func Parse(line string) (spec Spec, err error) {
	if len(line) > MaxLine {
		return Spec{}, lineError(line, errLong)
	}

	stored, err := storedForm(line)
	if err != nil {
		return Spec{}, lineError(line, err)
	}

	spec, err = parse(stored)
	if err != nil {
		return Spec{}, lineError(line, err)
	}
	return spec, nil
}

// lineError wraps err with the invalid schedule, of which it quotes at most MaxLine characters.
func lineError(line string, err error) error {
	return fmt.Errorf("%.*q is not a valid schedule: %w", MaxLine, line, err)
}

// parse reads a schedule in its stored form, such as "every 30s", "at 2030-01-02T03:04:05Z", "@daily" or
// "0 9 * * 1-5 Europe/Berlin". This grammar is part of the data format, so a new spelling belongs in respell.
func parse(line string) (Spec, error) {
	if len(line) > MaxLine {
		return Spec{}, errLong
	}

	words := strings.Fields(line)
	switch {
	case len(words) == 2 && words[0] == "every":
		interval, err := time.ParseDuration(words[1])
		if err != nil || interval < time.Second {
			return Spec{}, intervalError(words[1])
		}
		return Spec{stored: line, every: interval}, nil

	case len(words) == 2 && words[0] == "at":
		at, err := time.Parse(time.RFC3339, words[1])
		if err != nil || at.UTC().Year() > 9999 {
			return Spec{}, fmt.Errorf("write the time as 2030-01-02T03:04:05Z, not %q", words[1])
		}
		return Spec{stored: line, at: at}, nil

	case len(words) > 0 && shortForms[words[0]] != "":
		fields := strings.Fields(shortForms[words[0]])
		words = append(fields, words[1:]...)
	}

	return parseCrontab(line, words)
}

// parseCrontab parses a crontab line in its stored form, such as "0 9 * * 1-5 Europe/Berlin". words holds its five
// fields and optional time zone.
func parseCrontab(line string, words []string) (Spec, error) {
	if strings.Contains(line, "TZ=") {
		return Spec{}, errors.New("write the time zone after the fields, without TZ=")
	}

	const fieldCount = 5
	hasZone := len(words) == fieldCount+1
	if len(words) != fieldCount && !hasZone {
		return Spec{}, errForm
	}

	spec := Spec{stored: line, zone: time.UTC}
	if hasZone {
		zoneName := words[fieldCount]
		zone, err := time.LoadLocation(zoneName)
		if err != nil || zone == time.Local {
			return Spec{}, fmt.Errorf("unknown time zone %q: write one like Europe/Berlin", zoneName)
		}
		spec.zone = zone
	}

	fields, err := parseFields(words[:fieldCount])
	if err != nil {
		return Spec{}, fieldError(words, err)
	}

	// Normally a date need only match the day of the week (Dow) or the day of the month (Dom).
	fields.DowOrDom = !requiresBothDays(line)
	spec.fields = fields

	firstRun := spec.Next(time.Unix(0, 0))
	if firstRun.IsZero() {
		return Spec{}, errors.New("that date never occurs")
	}
	return spec, nil
}

// requiresBothDays reports whether a date must match both day fields of a stored line. The marker for that is a Unicode
// space, so it never shows up among the line's words.
func requiresBothDays(line string) bool { return strings.HasSuffix(line, bothDaysMarker) }

// parseFields parses the five fields of a crontab line, such as "0 9 * * 1-5", into bit sets of the selected values.
func parseFields(words []string) (*cron.SpecSchedule, error) {
	parsed, err := parser.Parse(strings.Join(words, " "))
	if err != nil {
		return nil, err
	}

	fields := parsed.(*cron.SpecSchedule)
	if fields.Minute == 0 || fields.Hour == 0 { // a lone comma; the library would try every minute of 40 years
		return nil, errors.New("a field is empty")
	}
	return fields, nil
}

// fieldError returns an error that names the first invalid field. If each field is valid alone, it returns err, the
// parser's error for the whole line.
func fieldError(words []string, err error) error {
	for i, name := range [...]string{"minute", "hour", "day", "month", "weekday"} {
		alone := []string{"*", "*", "*", "*", "*"}
		alone[i] = words[i]
		if _, err := parseFields(alone); err == nil {
			continue
		}

		if strings.HasPrefix(words[i], "*/") {
			return fmt.Errorf("its %s can't be %q: a step must fit in the field's range; "+
				"write a longer interval like 'every 90m'", name, words[i])
		}
		return fmt.Errorf("its %s can't be %q", name, words[i])
	}

	return err
}

// Next returns the first run after the given time, or the zero time if there is none, as for an "at" line in the
// past.
func (s Spec) Next(after time.Time) time.Time {
	isOneOff := s.every <= 0 && s.fields == nil
	switch {
	case s.every > 0:
		return after.Add(s.every)
	case isOneOff && s.at.After(after):
		return s.at
	case isOneOff:
		return time.Time{}
	case s.runsEveryHour(): // also runs in the hour that repeats when daylight saving time ends
		return s.nextByElapsedTime(after.In(s.zone))
	default: // runs once at each time of day, even if the clock skips or repeats it
		return s.nextByClock(after.In(s.zone))
	}
}

// TooFar reports whether planned, the next run, is too far ahead to wait for. If the clock is set back by a day, for
// example, a job that runs every minute would pause for that day. The caller should then plan it again, from now.
func (s Spec) TooFar(planned, now time.Time) bool {
	const shortStep = 15 * time.Minute

	// Planning again repeats runs, and it may be the present time that is wrong. Risk that only for frequent jobs.
	if !s.runsMoreThanHourly() {
		return false
	}

	next := s.Next(now)
	if s.every > 0 {
		return planned.After(next.Add(time.Second))
	}

	// A crontab line keeps its plan if waiting skips only one run, or only the runs of the next 15 minutes.
	skipsSeveralRuns := planned.After(s.Next(next))
	if !skipsSeveralRuns {
		return false
	}

	runAfterShortStep := s.Next(now.Add(shortStep))
	return planned.After(runAfterShortStep)
}

// runsMoreThanHourly reports whether consecutive runs are always less than an hour apart.
func (s Spec) runsMoreThanHourly() bool {
	// Each crontab field is a bit set, in which bit n selects the value n.
	const (
		allMinutes  = 1<<60 - 1 // 0 to 59
		allDays     = 1<<32 - 2 // 1 to 31
		allMonths   = 1<<13 - 2 // 1 to 12
		allWeekdays = 1<<7 - 1  // 0 to 6
	)

	fields := s.fields
	if fields == nil { // an interval or a single time
		return s.every > 0 && s.every < time.Hour
	}

	everyDate := fields.Dom&allDays == allDays && fields.Month&allMonths == allMonths
	everyDay := everyDate && fields.Dow&allWeekdays == allWeekdays
	runsPerHour := bits.OnesCount64(fields.Minute & allMinutes)
	return everyDay && s.runsEveryHour() && runsPerHour > 1
}

// Zone returns the schedule's time zone, or UTC if it has none.
func (s Spec) Zone() *time.Location {
	if s.zone == nil {
		return time.UTC
	}
	return s.zone
}

// runsEveryHour reports whether the hour field selects all 24 hours. s must be a crontab line.
func (s Spec) runsEveryHour() bool {
	const allHours = 1<<24 - 1 // one bit for each hour from 0 to 23
	return s.fields.Hour&allHours == allHours
}

// The cron library's own handling of UTC offset changes drops or doubles runs. nextByClock and nextByElapsedTime
// therefore pass it only times with a fixed offset.

// nextByClock finds the next matching wall-clock time, and returns the first instant at which the zone's clock
// reaches it.
func (s Spec) nextByClock(after time.Time) time.Time {
	// UTC stands for a clock without a zone here, so that the search sees no daylight saving time.
	year, month, day := after.Date()
	hour, minute, second := after.Clock()
	wallTime := time.Date(year, month, day, hour, minute, second, 0, time.UTC)

	for {
		wallTime = s.fields.Next(wallTime)
		if wallTime.IsZero() {
			return wallTime
		}

		// When the clock is set back, a time occurs twice. Skip it if its first occurrence has passed.
		if at := firstAt(wallTime, s.zone); at.After(after) {
			return at
		}
	}
}

// firstAt returns the first instant at which the clocks in zone show wallTime or later. wallTime is only a date and a
// time of day, labeled as UTC.
func firstAt(wallTime time.Time, zone *time.Location) time.Time {
	// Walk through the periods in which the zone's UTC offset is constant, starting a day early.
	periodStart := wallTime.Add(-24 * time.Hour).In(zone) // no zone is that far from UTC
	for {
		_, offsetSeconds := periodStart.Zone()
		offset := time.Duration(offsetSeconds) * time.Second
		periodEnd := offsetEnd(periodStart)
		candidate := wallTime.Add(-offset).In(zone) // 09:00 at an offset of +2h is 07:00 UTC

		if candidate.Before(periodStart) {
			return periodStart // the clock has skipped it
		}
		if periodEnd.IsZero() || candidate.Before(periodEnd) {
			return candidate
		}

		periodStart = periodEnd
	}
}

// nextByElapsedTime finds the next run at the current UTC offset. If the offset changes before that run, it
// searches again from the change, with the new offset.
func (s Spec) nextByElapsedTime(after time.Time) time.Time {
	periodStart := after // of a period with a constant UTC offset
	for {
		name, offset := periodStart.Zone()
		periodEnd := offsetEnd(periodStart)
		fixedZone := time.FixedZone(name, offset)

		next := s.fields.Next(after.In(fixedZone))
		withinPeriod := periodEnd.IsZero() || next.Before(periodEnd)
		if next.IsZero() || withinPeriod {
			return next.In(s.zone)
		}

		periodStart = periodEnd
		after = periodEnd.Add(-time.Second) // Next excludes its argument, and a run may fall exactly on periodEnd
	}
}

// offsetEnd returns a time after t before which t's UTC offset does not change, or the zero time if it never does.
//
// Where Go extrapolates a zone's rules, ZoneBounds ends each year after 365 days. On the last day of a leap year that
// is not after t.
func offsetEnd(t time.Time) time.Time {
	_, end := t.ZoneBounds()
	if end.IsZero() || end.After(t) {
		return end
	}

	const day = 24 * time.Hour
	return t.Truncate(day).Add(day) // the next midnight in UTC
}
