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
	"qserver/storage/restores"
)

// The functions below that take a pointer dest return a setter, which validates a flag's text and stores its value in
// *dest.

// text returns a flag setter that stores any non-empty text in dest. what describes the expected value for the error
// message, as in "a file".
func text(dest *string, what string) func(string) error {
	return func(input string) error {
		if input == "" {
			return errors.New("expected " + what)
		}
		*dest = input
		return nil
	}
}

// restoredNames returns a flag setter that accepts a list such as restored-1,restored-2, and stores it in dest.
func restoredNames(dest *[]string) func(string) error {
	return func(input string) error {
		names := strings.Fields(strings.ReplaceAll(input, ",", " "))
		for _, name := range names {
			if restores.Number(name) == 0 || strings.Contains(name, "/") {
				return errors.New("expected names such as restored-1, separated by commas")
			}
		}

		*dest = names
		return nil
	}
}

// choice returns a flag setter that accepts one of names, and stores it in dest.
func choice(dest *string, names ...string) func(string) error {
	return func(input string) error {
		input = value.Word(input)
		if !slices.Contains(names, input) {
			last := len(names) - 1
			return errors.New("expected " + strings.Join(names[:last], ", ") + " or " + names[last])
		}

		*dest = input
		return nil
	}
}

// decimal returns a flag setter that reads a duration as a decimal number of units, as Kyoto Tycoon does: with the unit
// time.Second, "1.5" means 1500 ms. Numbers below 0 become 0.
func decimal(dest *time.Duration, unit time.Duration) func(string) error {
	const maxUnits = 1e9 // fits a time.Duration (about 9e9 seconds) if unit is at most a second

	return func(input string) error {
		units, err := strconv.ParseFloat(input, 64)
		isNumber := err == nil && !math.IsNaN(units)
		if !isNumber || units > maxUnits {
			return fmt.Errorf("expected a number, in units of %v", unit)
		}

		*dest = time.Duration(max(units, 0) * float64(unit))
		return nil
	}
}

// Address returns a flag setter that accepts host:port, and stores it in dest. An empty host means all addresses of the
// machine, and port 0 means any free port.
func Address(dest *string) func(string) error {
	return func(input string) error {
		if strings.Contains(input, "/") {
			return errors.New("expected host:port, without http://")
		}

		_, portNumber, err := net.SplitHostPort(input)
		if err != nil {
			return errors.New("expected host:port, such as 127.0.0.1:9000")
		}
		if err := checkPortNumber(portNumber); err != nil {
			return err
		}

		*dest = input
		return nil
	}
}

// addresses returns a flag setter that accepts a comma-separated list of host:port addresses without duplicates.
func addresses(dest *[]string) func(string) error {
	return func(input string) error {
		var list []string
		for _, item := range value.SplitList(input) {
			var address string
			parseAddress := Address(&address)
			if err := parseAddress(item); err != nil {
				return err
			}

			if slices.Contains(list, address) {
				return fmt.Errorf("%s is listed twice", address)
			}
			list = append(list, address)
		}

		*dest = list
		return nil
	}
}

// port returns a flag setter that accepts a port number, and stores it in dest.
func port(dest *string) func(string) error {
	return func(input string) error {
		if err := checkPortNumber(input); err != nil {
			return err
		}
		*dest = input
		return nil
	}
}

func checkPortNumber(input string) error {
	if _, err := strconv.ParseUint(input, 10, 16); err != nil {
		return errors.New("expected a port from 0 to 65535")
	}
	return nil
}

// hosts returns a flag setter that accepts a comma-separated list of host names, and stores it in dest.
func hosts(dest *[]string) func(string) error {
	return func(input string) error {
		names := strings.Split(input, ",")
		for _, name := range names {
			if name == "" || strings.ContainsAny(name, " /") {
				return errors.New("expected host names without port, separated by commas")
			}
		}

		*dest = names
		return nil
	}
}

// fileMode returns a flag setter that accepts file permissions as an octal number, and stores them in dest.
func fileMode(dest *fs.FileMode) func(string) error {
	return func(input string) error {
		mode, err := strconv.ParseUint(input, 8, 32)
		if err != nil || mode > 0o777 {
			return errors.New("expected an octal number from 0 to 0777, such as 0660")
		}

		*dest = fs.FileMode(mode)
		return nil
	}
}

// setPprof parses -pprof: on, off, or public, which serves profiles even on a non-loopback address.
func (c *Config) setPprof(input string) error {
	c.PprofAnywhere = value.Word(input) == "public"
	if c.PprofAnywhere {
		c.Pprof = true
		return nil
	}

	setEnabled := value.Bool(&c.Pprof)
	if err := setEnabled(input); err != nil {
		return errors.New("expected on, off or public")
	}
	return nil
}

// setSync parses -sync, which says when to fsync: always, enqueue, never, or periodically, as in interval=1s.
func (c *Config) setSync(input string) error {
	name, interval, hasValue := strings.Cut(input, "=")
	if hasValue && value.Word(name) == "interval" {
		c.Sync = storage.SyncInterval
		setInterval := value.Duration(&c.SyncInterval, time.Millisecond, time.Hour)
		return setInterval(interval)
	}

	modes := map[string]storage.SyncMode{
		"always":  storage.SyncAlways,
		"enqueue": storage.SyncEnqueue,
		"never":   storage.SyncNever,
	}
	mode, ok := modes[value.Word(input)]
	if !ok {
		return errors.New("expected always, enqueue, interval=DURATION or never")
	}

	c.Sync = mode
	c.SyncInterval = 0
	return nil
}
