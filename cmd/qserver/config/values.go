package config

import (
	"errors"
	"fmt"
	"io/fs"
	"math"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"qserver/internal/value"
	"qserver/storage"
)

// The functions below that take a pointer p return a setter, which validates a flag's text and stores its value in
// *p.

// text accepts any non-empty text. what describes the expected value for the error message, as in "a file".
func text(p *string, what string) func(string) error {
	return func(s string) error {
		if s == "" {
			return errors.New("expected " + what)
		}
		*p = s
		return nil
	}
}

func choice(p *string, names ...string) func(string) error {
	return func(s string) error {
		s = value.Word(s)
		if !slices.Contains(names, s) {
			last := len(names) - 1
			return errors.New("expected " + strings.Join(names[:last], ", ") + " or " + names[last])
		}
		*p = s
		return nil
	}
}

// Duration accepts durations from low to high, such as 250ms, 1m30s or 7d. 0 needs no unit.
func Duration(p *time.Duration, low, high time.Duration) func(string) error {
	return value.Duration(p, low, high)
}

// decimal accepts a decimal number of units, as Kyoto Tycoon does for times. Numbers below 0 become 0. Numbers above
// 1e9 are refused, which keeps the result within a time.Duration (about 9e9 seconds) if unit is at most a second.
func decimal(p *time.Duration, unit time.Duration) func(string) error {
	return func(s string) error {
		f, err := strconv.ParseFloat(s, 64)
		if err != nil || math.IsNaN(f) || f > 1e9 {
			return fmt.Errorf("expected a number, in units of %v", unit)
		}
		*p = time.Duration(max(f, 0) * float64(unit))
		return nil
	}
}

// Address accepts host:port. Without a host it means all addresses of the machine. Port 0 means any free port.
func Address(p *string) func(string) error {
	return func(s string) error {
		_, number, err := net.SplitHostPort(s)
		if strings.Contains(s, "/") {
			return errors.New("expected host:port, without http://")
		} else if err != nil {
			return errors.New("expected host:port, such as 127.0.0.1:9000")
		}
		if err := checkPortNumber(number); err != nil {
			return err
		}
		*p = s
		return nil
	}
}

// addresses accepts a comma-separated list of addresses without duplicates.
func addresses(p *[]string) func(string) error {
	return func(s string) error {
		var list []string
		for text := range strings.SplitSeq(s, ",") {
			var at string
			if err := Address(&at)(text); err != nil {
				return err
			}
			if slices.Contains(list, at) {
				return fmt.Errorf("%s is listed twice", at)
			}
			list = append(list, at)
		}
		*p = list
		return nil
	}
}

func port(p *string) func(string) error {
	return func(s string) error {
		if err := checkPortNumber(s); err != nil {
			return err
		}
		*p = s
		return nil
	}
}

func checkPortNumber(s string) error {
	if _, err := strconv.ParseUint(s, 10, 16); err != nil {
		return errors.New("expected a port from 0 to 65535")
	}
	return nil
}

func hosts(p *[]string) func(string) error {
	return func(s string) error {
		names := strings.Split(s, ",")
		if slices.ContainsFunc(names, func(name string) bool { return name == "" || strings.ContainsAny(name, " /") }) {
			return errors.New("expected host names without port, separated by commas")
		}
		*p = names
		return nil
	}
}

// fileMode accepts permissions as an octal number.
func fileMode(p *fs.FileMode) func(string) error {
	return func(s string) error {
		n, err := strconv.ParseUint(s, 8, 32)
		if err != nil || n > 0o777 {
			return errors.New("expected an octal number from 0 to 0777, such as 0660")
		}
		*p = fs.FileMode(n)
		return nil
	}
}

func (c *Config) setPprof(s string) error {
	c.PprofAnywhere = value.Word(s) == "public"
	if c.PprofAnywhere {
		c.Pprof = true
		return nil
	}
	if value.Bool(&c.Pprof)(s) != nil {
		return errors.New("expected on, off or public")
	}
	return nil
}

func (c *Config) setSync(s string) error {
	if mode, interval, ok := strings.Cut(s, "="); ok && value.Word(mode) == "interval" {
		c.Sync = storage.SyncInterval
		return Duration(&c.SyncInterval, time.Millisecond, time.Hour)(interval)
	}
	mode, ok := map[string]storage.SyncMode{"always": storage.SyncAlways, "enqueue": storage.SyncEnqueue, "never": storage.SyncNever}[value.Word(s)]
	if !ok {
		return errors.New("expected always, enqueue, interval=DURATION or never")
	}
	c.Sync, c.SyncInterval = mode, 0
	return nil
}
