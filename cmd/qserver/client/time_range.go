package client

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"time"

	"qserver/internal/value"
)

var errTimeSyntax = errors.New("expected a duration such as 2h, or a time such as 14:00, 2pm, 'yesterday 14:00' or '2026-01-02 14:00'")

var errTimeRange = errors.New("this is ambiguous: for a range, pass -since and -until; for a time zone, write '14:00 -05:00'")

var timeWords = strings.NewReplacer("NOON", "12:00", "MIDNIGHT", "00:00", " AT ", " ", "SEPT ", "SEP ")

var (
	// timeRange matches 9:00-10:00 and 9:00 - 10:00, and offsets that no zone has. A zone follows a space, seconds or a T.
	timeRange = regexp.MustCompile(`(^| )\d\d?(:\d\d|(:\d\d)? ?[AP]M)(-| ?- )\d\d?(:\d\d)? ?([AP]M)?$|-(1[3-9]|2\d):\d\d$`)
	// attachedOffset matches those that could also be a time with an offset, such as 14:00-05:00.
	attachedOffset = regexp.MustCompile(`\d-(0\d|1[0-2])(:\d\d)?$`)
	gmtOffset      = regexp.MustCompile(`^GMT(?:([+-])(\d\d?)(:\d\d)?)?$`)
)

// parseRangeTime parses one end of a time range, in now's time zone unless the text names another. A duration, such as
// 2h, means that long before now. A time of day without a date means its first occurrence after start, or its most
// recent occurrence if start is zero.
func parseRangeTime(text string, now, start time.Time) (time.Time, error) {
	text = strings.TrimSpace(text)
	ago, err := value.ParseDuration(strings.TrimSuffix(text, " ago"))
	if err == nil && ago >= 0 {
		return now.Add(-ago), nil
	}

	text = timeWords.Replace(strings.ToUpper(text)) // for example, NOON becomes 12:00
	if text == "NOW" {
		return now, nil
	}

	looksLikeRange := timeRange.MatchString(text)       // such as 14:00-15:00
	mayBeZoneOffset := attachedOffset.MatchString(text) // such as 14:00-05:00
	if looksLikeRange && !mayBeZoneOffset {
		return time.Time{}, errTimeRange
	}
	return parseDateAndTime(text, now, start)
}

// parseDateAndTime parses upper-case text that has a date, a time of day or both, such as "2026-01-02", "14:00" or
// "YESTERDAY 14:00". The time zone is now's, unless the text names another. A time without a date means its first
// occurrence after start or, if start is zero, its most recent one.
func parseDateAndTime(text string, now, start time.Time) (time.Time, error) {
	normalized := withNumericZone(text, now) // a zone such as GMT+9 becomes +09
	day, rest, hasDate := cutDate(normalized, now)
	if hasDate && rest == "" {
		rest = "00:00"
	}

	clock, zone, err := parseTimeOfDay(rest, now.Location())
	if err != nil {
		return time.Time{}, err
	}

	var parsed time.Time
	switch {
	case hasDate:
		parsed = clockOnDay(clock, zone, day)
	case start.IsZero():
		parsed = latestOccurrence(clock, zone, now)
	default:
		parsed = nextOccurrence(clock, zone, start)
	}

	// 09:00-10:00 was parsed as a time with a UTC offset, but the user may have meant a range.
	if timeRange.MatchString(text) && !isClearlyOffset(parsed, now.Location(), hasDate) {
		return time.Time{}, errTimeRange
	}

	// Refuse a time that daylight saving time skips or repeats.
	if err := checkClockChange(parsed, clock); err != nil {
		return time.Time{}, err
	}
	return parsed, nil
}

// clockOnDay combines the date of day with the time of day of clock, in the given zone.
func clockOnDay(clock time.Time, zone *time.Location, day time.Time) time.Time {
	return clockDaysLater(clock, zone, day, 0)
}

// clockDaysLater combines a date with the time of day of clock, in the given zone. The date is daysLater days after
// that of day, or before it if daysLater is negative.
func clockDaysLater(clock time.Time, zone *time.Location, day time.Time, daysLater int) time.Time {
	return time.Date(day.Year(), day.Month(), day.Day()+daysLater,
		clock.Hour(), clock.Minute(), clock.Second(), clock.Nanosecond(), zone)
}

// latestOccurrence returns the last time, up to now, at which the time of day in zone was clock.
func latestOccurrence(clock time.Time, zone *time.Location, now time.Time) time.Time {
	today := clockOnDay(clock, zone, now.In(zone))
	if today.After(now) {
		return clockDaysLater(clock, zone, now.In(zone), -1)
	}
	return today
}

// nextOccurrence returns the first time after start at which the time of day in zone is clock.
func nextOccurrence(clock time.Time, zone *time.Location, start time.Time) time.Time {
	sameDay := clockOnDay(clock, zone, start.In(zone))
	if sameDay.After(start) {
		return sameDay
	}
	return clockDaysLater(clock, zone, start.In(zone), 1)
}

// isClearlyOffset reports whether text such as "14:00-05:00", which was parsed as at, can safely be read as a time with
// a UTC offset, rather than as the range from 14:00 to 05:00.
func isClearlyOffset(at time.Time, local *time.Location, hasDate bool) bool {
	_, offset := at.Zone()
	_, localOffset := at.In(local).Zone()
	if offset == localOffset {
		return true // both readings begin at the same moment
	}

	// As a range, the text would span these seconds since midnight. One that ends on the next day does not fit a date.
	rangeStart := at.Hour()*3600 + at.Minute()*60
	rangeEnd := -offset
	return hasDate && rangeEnd <= rangeStart
}

// withNumericZone replaces a time zone at the end of text with its offset: "14:00 GMT+9" becomes "14:00 +09". It knows
// the two forms that the dashboard shows: a GMT offset, and an abbreviation of now's zone.
func withNumericZone(text string, now time.Time) string {
	start := strings.LastIndexByte(text, ' ') + 1
	prefix := text[:start]
	lastWord := text[start:]

	if match := gmtOffset.FindStringSubmatch(lastWord); match != nil {
		sign := cmp.Or(match[1], "+") // a plain GMT becomes +00
		hours := match[2]
		colonMinutes := match[3]
		return fmt.Sprintf("%s%s%02s%s", prefix, sign, hours, colonMinutes)
	}

	// Look through a whole year, to find the abbreviations of both standard and daylight saving time.
	for months := range 12 {
		at := now.AddDate(0, -months, 0)
		abbreviation := at.Format("MST")
		if abbreviation == lastWord {
			return prefix + at.Format("-07:00")
		}
	}
	return text
}

// checkClockChange returns an error if daylight saving time skips or repeats the time of day clock on the day of at.
// time.Date may choose either offset for such a time.
func checkClockChange(at, clock time.Time) error {
	before := at.Add(-24 * time.Hour)
	after := at.Add(24 * time.Hour)
	_, oldOffset := before.Zone()
	_, newOffset := after.Zone()
	shift := time.Duration(newOffset-oldOffset) * time.Second
	if shift == 0 {
		return nil // the clocks do not change around that day
	}

	showsClock := func(t time.Time) bool { return t.Format(time.TimeOnly) == clock.Format(time.TimeOnly) }
	skipped := !showsClock(at)
	repeated := showsClock(at.Add(shift)) || showsClock(at.Add(-shift))
	if !skipped && !repeated {
		return nil
	}

	return fmt.Errorf("a change of the clocks skips or repeats %s on that day; "+
		"append a space and %s to the time for before the change, or %s for after it",
		clock.Format("15:04"), before.Format("-07:00"), after.Format("-07:00"))
}

// cutDate splits upper-case text into its date, such as YESTERDAY, JAN 2 or 2026-01-02, and the rest.
func cutDate(text string, now time.Time) (day time.Time, rest string, found bool) {
	if day, rest, found := cutRelativeDay(text, now); found {
		return day, rest, true
	}
	if day, rest, found := cutMonthAndDay(text, now); found {
		return day, rest, true
	}
	return cutNumericDate(text)
}

// cutRelativeDay removes TODAY or YESTERDAY from either end of text, and returns that day and the remaining text.
func cutRelativeDay(text string, now time.Time) (day time.Time, rest string, found bool) {
	for daysAgo, name := range []string{"TODAY", "YESTERDAY"} {
		if rest, ok := strings.CutPrefix(text, name); ok {
			return now.AddDate(0, 0, -daysAgo), rest, true
		}
		if rest, ok := strings.CutSuffix(text, " "+name); ok {
			return now.AddDate(0, 0, -daysAgo), rest, true
		}
	}
	return time.Time{}, text, false
}

// cutNumericDate removes a date such as 2026-01-02 or 2026/1/2 from the start of text, and returns it and the remaining
// text. The date ends at a space or at the T of ISO 8601.
func cutNumericDate(text string) (day time.Time, rest string, found bool) {
	date, rest, _ := strings.Cut(text, " ")
	if strings.Contains(date, "T") {
		date, rest, _ = strings.Cut(text, "T")
	}

	day, err := time.Parse("2006-1-2", strings.ReplaceAll(date, "/", "-"))
	if err != nil {
		return time.Time{}, text, false
	}
	return day, rest, true
}

// cutMonthAndDay removes a date without a year, such as JAN 2, from the start of text, and returns it and the remaining
// text. It chooses the latest year that puts the date less than a month after now.
func cutMonthAndDay(text string, now time.Time) (day time.Time, rest string, found bool) {
	words := strings.Fields(text)
	inOneMonth := now.AddDate(0, 1, 0)

	for _, layout := range []string{"Jan 2", "2 Jan", "1月2日"} {
		layoutWords := len(strings.Fields(layout))
		dateWords := min(layoutWords, len(words))
		date := strings.Join(words[:dateWords], " ")

		for _, year := range []int{now.Year() + 1, now.Year(), now.Year() - 1} {
			day, err := time.Parse("2006 "+layout, fmt.Sprintf("%d %s", year, date))
			if err == nil && day.Before(inOneMonth) {
				return day, strings.Join(words[dateWords:], " "), true
			}
		}
	}
	return time.Time{}, text, false
}

// parseTimeOfDay parses upper-case text such as 14:00, 2PM or 14:00+02:00. zone is local unless the text names one.
// Zone abbreviations other than UTC are rejected, because they are ambiguous.
func parseTimeOfDay(text string, local *time.Location) (clock time.Time, zone *time.Location, err error) {
	text = strings.NewReplacer(" ", "", "UTC", "Z").Replace(text)

	for _, layout := range []string{"15:04", "15:04:05", "3PM", "3:04PM", "3:04:05PM"} {
		if clock, err := time.Parse(layout, text); err == nil {
			return clock, local, nil
		}

		for _, offsetLayout := range []string{"Z07:00", "Z0700", "Z07"} {
			if clock, err := time.ParseInLocation(layout+offsetLayout, text, time.UTC); err == nil {
				return clock, clock.Location(), nil
			}
		}
	}

	return time.Time{}, nil, errTimeSyntax
}
