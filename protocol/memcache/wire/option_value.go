package wire

import (
	"fmt"
	"time"

	"qserver/internal/value"
)

// valueError says why the options of a command are refused. It matches ErrOption.
type valueError string

func (e valueError) Error() string { return "CLIENT_ERROR " + string(e) }
func (valueError) Unwrap() error   { return ErrOption }

// InvalidValue returns the error for a command that uses an option with an invalid value. It matches ErrOption.
func InvalidValue(option, want string) error {
	return valueError("invalid value for queue option " + option + ": " + want)
}

// OptionError returns the error for a command whose options are refused for the given reason. It matches ErrOption.
func OptionError(reason string) error { return valueError(reason) }

// badValue returns the error for an invalid value of the named option. want says what a valid one looks like.
func badValue(name []byte, want string) error { return InvalidValue(string(name), want) }

// optionCount parses text, the value of the named option, as a number from low to high.
func optionCount(name, text []byte, low, high uint64) (uint64, error) {
	// Plain digits are the usual case, and need no allocation.
	count, ok := parseUint(text)
	inRange := low <= count && count <= high
	if ok && inRange {
		return count, nil
	}

	count, err := value.ParseCount(string(text), low, high)
	if err != nil {
		return 0, badValue(name, err.Error())
	}
	return count, nil
}

// optionDuration parses an option's value: a number of units, such as "30", or a duration, such as "5m". The limit is
// maxUnits times unit. It rounds up to milliseconds, the precision of the log, so that a short lease does not become
// none.
func optionDuration(name, text []byte, unit time.Duration, maxUnits uint64) (time.Duration, error) {
	// Do not try "5m" as a number, which would build an error only to discard it.
	endsInLetter := false
	if len(text) > 0 {
		last := text[len(text)-1]
		endsInLetter = 'a' <= last && last <= 'z'
	}
	if !endsInLetter {
		if count, err := optionCount(name, text, 0, maxUnits); err == nil {
			return time.Duration(count) * unit, nil
		}
	}

	var duration time.Duration
	limit := time.Duration(maxUnits) * unit
	parser := value.Duration(&duration, 0, limit) // stores its result in duration
	if err := parser.Set(string(text)); err == nil {
		return (duration + time.Millisecond - 1).Truncate(time.Millisecond), nil
	}

	// Neither form is valid, so describe both.
	units := "seconds"
	if unit == time.Millisecond {
		units = "milliseconds"
	}

	maxDays := limit / (24 * time.Hour)
	want := fmt.Sprintf("expected 0 to %d %s, or a duration such as 5m, up to %dd", maxUnits, units, maxDays)
	return 0, badValue(name, want)
}
