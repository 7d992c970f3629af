package value

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"
)

// ErrDuration is returned for text that does not resemble a duration.
var ErrDuration = errors.New("expected a duration such as 250ms, 5s or 1m30s")

// errBareNumber refuses a duration that is only a number.
var errBareNumber = errors.New("the unit is missing")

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
	if duration, err := time.ParseDuration(text); err == nil {
		return duration, nil
	}

	parts, negative := cutSign(text)
	total, units, err := sumDurationParts(parts)
	switch {
	case err == errBareNumber:
		return 0, fmt.Errorf("%v: %ss or %sms", err, text, text)
	case err != nil:
		return 0, err
	case mayMeanMonths(units):
		return 0, errors.New("the unit M is ambiguous: write m for minutes, or 30d for a month")
	case negative:
		return -total, nil
	}
	return total, nil
}

// sumDurationParts adds up one or more parts, such as "1 h" and "30 min", and also returns their units as written.
func sumDurationParts(text string) (total time.Duration, units []string, err error) {
	for {
		number, unitName, rest := cutQuantity(text)
		isBareNumber := len(units) == 0 && unitName == "" && rest == ""
		unit := durationUnit(unitName)

		// Check the number first, so that a malformed one gives ErrDuration even if it also lacks a unit.
		nanos, err := scale(number, int64(unit), ErrDuration)
		switch {
		case err != nil:
			return 0, nil, err
		case isBareNumber:
			return 0, nil, errBareNumber
		case unit == 0: // unknown unit
			return 0, nil, ErrDuration
		case len(units) == maxParts:
			return 0, nil, ErrDuration
		case time.Duration(nanos) > math.MaxInt64-total:
			return 0, nil, errTooLarge
		}

		total += time.Duration(nanos)
		units = append(units, unitName)
		if rest == "" {
			return total, units, nil
		}
		text = rest
	}
}

// mayMeanMonths reports whether units has a capital M, but neither hours nor seconds.
func mayMeanMonths(units []string) bool {
	for _, name := range units {
		if unit := durationUnit(name); unit == time.Hour || unit == time.Second {
			return false
		}
	}

	return slices.Contains(units, "M")
}

// ParsePeriod parses what follows "per" or "every": a duration, or a unit alone.
func ParsePeriod(text string) (time.Duration, error) {
	if durationUnit(text) != 0 {
		text = "1" + text
	}
	return ParseDuration(text)
}

// FormatDuration formats a duration without trailing zero units: 1h instead of 1h0m0s. time.ParseDuration can read the
// result.
func FormatDuration(duration time.Duration) string {
	text := duration.String()

	if strings.HasSuffix(text, "m0s") {
		text = strings.TrimSuffix(text, "0s")
	}
	if strings.HasSuffix(text, "h0m") {
		text = strings.TrimSuffix(text, "0m")
	}

	return text
}
