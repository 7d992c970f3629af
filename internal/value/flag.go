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

func into[T any](target *T, parse func(string) (T, error)) Flag {
	return func(text string) error {
		parsed, err := parse(text)
		if err != nil {
			return err
		}

		*target = parsed
		return nil
	}
}

// Duration accepts durations from low to high. "none" is 0.
func Duration(target *time.Duration, low, high time.Duration) Flag {
	return into(target, func(text string) (duration time.Duration, err error) {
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

// Size accepts sizes from low to high bytes.
func Size(target *int64, low, high int64) Flag {
	return into(target, func(text string) (int64, error) {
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

// Count accepts integers from low to high.
func Count[T Integer](target *T, low, high T) Flag {
	return into(target, func(text string) (T, error) { return ParseCount(text, low, high) })
}

// Rate accepts rates. "none" is 0.
func Rate(target *float64) Flag {
	return into(target, func(text string) (float64, error) {
		if IsNone(text) {
			return 0, nil
		}
		return ParseRate(text)
	})
}

// Bool accepts booleans. Register it with FlagSet.BoolFunc for a flag that needs no argument.
func Bool(target *bool) Flag { return into(target, ParseBool) }

// Level accepts log levels.
func Level(target *slog.Level) Flag { return into(target, ParseLevel) }
