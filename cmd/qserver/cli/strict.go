package cli

import (
	"errors"
	"flag"
	"fmt"
	"slices"
	"strings"
)

// strictCommands can delete or move jobs, or change the servers or users. They treat each flag with a value as a
// selector, unless it is one of plainOptions.
var strictCommands = strings.Fields(`
	apply cancel cluster cron follow move passwd promote purge redrive rejoin repair retries set take work`)

// plainOptions select neither jobs nor a server. Their last value applies, so that a user can override a wrapper
// script's default.
var plainOptions = strings.Fields(`
	admin-ca body body-file concurrency lease missed n pri rate repl-secret-file timeout ttl wait`)

// selector is the value of a flag that says what a strict command acts on. It refuses a second value, which would
// replace the first, and what is left of a script's unset variable: an empty value, or the next flag.
type selector struct {
	flag.Value
	name     string
	flags    *flag.FlagSet
	args     []string
	previous *string // nil until the flag is given
}

// guardSelectors makes the selectors among flags check their values when args are parsed.
func guardSelectors(flags *flag.FlagSet, args []string) {
	flags.VisitAll(func(f *flag.Flag) {
		if !isSwitch(f) && !slices.Contains(plainOptions, f.Name) {
			f.Value = &selector{Value: f.Value, name: f.Name, flags: flags, args: args}
		}
	})
}

func (s *selector) Set(text string) error {
	accumulates := s.name == "id"
	if s.previous != nil && *s.previous != text && !accumulates {
		return errors.New("the flag can be given only once")
	}
	s.previous = &text

	if s.isNextFlag(text) {
		return fmt.Errorf("its value is missing; if you mean this text, write -%s=%s", s.name, text)
	}
	if err := s.Value.Set(text); err != nil {
		return err
	}

	if text == "" && s.name != "error" { // an empty -error selects only the jobs that failed without one
		return errors.New("the value is empty; to use the default, omit the flag")
	}
	return nil
}

// isNextFlag reports whether text is one of the command's flags, and follows this one as a separate argument.
func (s *selector) isNextFlag(text string) bool {
	name, _, _ := strings.Cut(strings.TrimLeft(text, "-"), "=")
	if !strings.HasPrefix(text, "-") || s.flags.Lookup(name) == nil {
		return false
	}

	for i, arg := range s.args[1:] {
		if arg == text && strings.TrimLeft(s.args[i], "-") == s.name {
			return true
		}
	}
	return false
}

// isSwitch reports whether f needs no value.
func isSwitch(f *flag.Flag) bool {
	value, ok := f.Value.(interface{ IsBoolFlag() bool })
	return ok && value.IsBoolFlag()
}

// OnlyFlags returns a usage error if a flag was given that is not in allowed, a space-separated list. Call it after
// parsing, for a form of a command that reads only some of its flags. form names it, as in "cluster remove". A switch
// that is turned off counts as not given.
func OnlyFlags(flags *flag.FlagSet, form, allowed string) (err error) {
	flags.Visit(func(f *flag.Flag) {
		off := isSwitch(f) && f.Value.String() == "false"
		if !off && !slices.Contains(strings.Fields(allowed), f.Name) {
			err = UsageError("-%s does not apply to %s; nothing was changed (qserver %s -help)", f.Name, form, flags.Name())
		}
	})
	return err
}
