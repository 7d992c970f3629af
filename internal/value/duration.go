package value

import (
	"errors"
	"fmt"
	"math"
	"strings"
	"time"
)

// ErrDuration is returned for text that does not resemble a duration.
var ErrDuration = errors.New("expected a duration such as 250ms, 5s or 1m30s")

// maxParts is the most numbers in one duration: one for each unit.
const maxParts = 8

// durationUnit returns the length of a unit such as "ms" or "days", or 0 if it is unknown. Months and years have no
// fixed length, so they are not units.
func durationUnit(name string) time.Duration {
	switch Word(name) {
	case "ns":
		return time.Nanosecond
	case "us", "µs", "μs":
		return time.Microsecond
	case "ms", "msec", "millisecond", "milliseconds":
		return time.Millisecond
	case "s", "sec", "secs", "second", "seconds":
		return time.Second
	case "m", "min", "mins", "minute", "minutes":
		return time.Minute
	case "h", "hr", "hrs", "hour", "hours":
		return time.Hour
	case "d", "day", "days":
		return 24 * time.Hour
	case "w", "week", "weeks":
		return 7 * 24 * time.Hour
	}
	return 0
}

// ParseDuration parses all that time.ParseDuration does, and also 7d, 2 weeks, 1H or 1 h 30 min. A day is 24 hours. Only 0 needs no unit.
//
// A capital M without hours or seconds is refused: systemd and others read 1M as a month, and a TTL of a minute in its place loses messages.
func ParseDuration(text string) (time.Duration, error) {
	text = clean(text)
	if d, err := time.ParseDuration(text); err == nil {
		return d, nil
	}

	// Add up the parts, such as "1 h" and "30 min". There must be at least one.
	rest, negative := cutSign(text)
	var totalNanos int64
	var hasCapitalM, hasClockUnit bool
	for part := 0; ; part++ {
		var number, unitName string
		number, unitName, rest = cutQuantity(rest)
		unit := durationUnit(unitName)
		nanos, err := scale(number, int64(unit), ErrDuration)
		if err != nil {
			return 0, err
		}

		isBareNumber := part == 0 && unitName == "" && rest == ""
		switch {
		case isBareNumber:
			return 0, fmt.Errorf("the unit is missing: %ss or %sms", text, text)
		case unit == 0 || part == maxParts:
			return 0, ErrDuration
		case nanos > math.MaxInt64-totalNanos:
			return 0, errTooLarge
		}

		totalNanos += nanos
		hasCapitalM = hasCapitalM || unitName == "M"
		hasClockUnit = hasClockUnit || unit == time.Hour || unit == time.Second
		if rest == "" {
			break
		}
	}

	if hasCapitalM && !hasClockUnit {
		return 0, errors.New("the unit M is ambiguous: write m for minutes, or 30d for a month")
	}
	if negative {
		totalNanos = -totalNanos
	}
	return time.Duration(totalNanos), nil
}

// ParsePeriod parses what follows "per" or "every": a duration, or a unit alone.
func ParsePeriod(text string) (time.Duration, error) {
	if durationUnit(text) != 0 {
		text = "1" + text
	}
	return ParseDuration(text)
}

// FormatDuration writes 1h and 1m30s, not 1h0m0s. time.ParseDuration can read the result.
func FormatDuration(d time.Duration) string {
	text := d.String()
	if strings.HasSuffix(text, "m0s") {
		text = strings.TrimSuffix(text, "0s")
	}
	if strings.HasSuffix(text, "h0m") {
		text = strings.TrimSuffix(text, "0m")
	}
	return text
}
