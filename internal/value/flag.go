package value

import (
	"fmt"
	"log/slog"
	"time"
)

// Flag parses text into a variable, which it leaves unchanged on error. It is a flag.Value, and also fits FlagSet.Func and BoolFunc.
type Flag func(text string) error

// Set implements flag.Value.
func (f Flag) Set(text string) error { return f(text) }

// String implements flag.Value. It is empty because the help texts state the defaults.
func (Flag) String() string { return "" }

// newFlag returns a Flag that parses its text with parse and, if that succeeds, stores the result in target.
func newFlag[T any](target *T, parse func(string) (T, error)) Flag {
	return func(text string) error {
		parsed, err := parse(text)
		if err != nil {
			return err
		}

		*target = parsed
		return nil
	}
}

// Duration returns a Flag that stores a duration from low to high in target. "none" means 0.
func Duration(target *time.Duration, low, high time.Duration) Flag {
	return newFlag(target, func(text string) (duration time.Duration, err error) {
		if !IsNone(text) {
			duration, err = ParseDuration(text)
			if err != nil {
				return duration, err
			}
		}

		if duration < low || duration > high {
			return duration, fmt.Errorf("expected %v to %v", low, high)
		}
		return duration, nil
	})
}

// Size returns a Flag that stores a size from low to high bytes in target.
func Size(target *int64, low, high int64) Flag {
	return newFlag(target, func(text string) (int64, error) {
		size, err := ParseSize(text)
		if err != nil {
			return size, err
		}

		if size < low || size > high {
			return size, fmt.Errorf("expected %s to %s", FormatSize(low), FormatSize(high))
		}
		return size, nil
	})
}

// Count returns a Flag that stores an integer from low to high in target.
func Count[T Integer](target *T, low, high T) Flag {
	return newFlag(target, func(text string) (T, error) { return ParseCount(text, low, high) })
}

// Rate returns a Flag that stores a rate, such as 300/min, in target as events per second. "none" means 0.
func Rate(target *float64) Flag {
	return newFlag(target, func(text string) (float64, error) {
		if IsNone(text) {
			return 0, nil
		}
		return ParseRate(text)
	})
}

// Bool returns a Flag that stores a boolean in target. Register it with FlagSet.BoolFunc for a flag that needs no
// argument.
func Bool(target *bool) Flag { return newFlag(target, ParseBool) }

// Level returns a Flag that stores a log level in target.
func Level(target *slog.Level) Flag { return newFlag(target, ParseLevel) }
