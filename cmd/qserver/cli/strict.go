package cli

import (
	"errors"
	"flag"
	"fmt"
	"slices"
	"strings"

	"qserver/cmd/qserver/config"
	"qserver/internal/value"
)

// strictCommands can delete or move jobs, or change the servers or users. They treat each flag with a value as a
// selector, unless it is one of plainOptions.
var strictCommands = strings.Fields(`
	apply batches cancel cluster cron follow import move passwd promote purge redrive rejoin relay repair retries set
	take work`)

// plainOptions select neither jobs nor a server. Their last value applies, so that a user can override a wrapper
// script's default.
var plainOptions = strings.Fields(`
	admin-ca body body-file concurrency lease missed n priority rate repl-secret-file timeout ttl wait`)

// parseStrictly parses the command line of a destructive command, and returns its operands. It refuses an empty
// operand. It also refuses a selector (a flag that says what to act on, such as -class) that is empty, lacks its value
// or has two values. A command line that only lists something is exempt.
func parseStrictly(flags *Flags, args []string) ([]string, error) {
	// Wrap each selector, so that ParseArgs below stores the first such error in mistake.
	var mistake error
	flags.VisitAll(func(option *flag.Flag) {
		isSelector := !isSwitch(option) && !slices.Contains(plainOptions, option.Name)
		if isSelector {
			option.Value = &selector{
				Value:   option.Value,
				name:    option.Name,
				flags:   flags,
				args:    args,
				mistake: &mistake,
			}
		}
	})

	operands, err := config.ParseArgs(flags.FlagSet, args)
	switch {
	case err == nil && onlyLists(flags, operands):
		return operands, nil
	case slices.Contains(operands, ""):
		return nil, errors.New("an argument is empty")
	case mistake != nil:
		return operands, mistake
	case err != nil:
		return operands, err
	}
	return operands, checkPastedSeparator(args, operands)
}

// checkPastedSeparator refuses an operand such as an em dash, which an editor may have made of "--". Otherwise
// "move mail — -yes" would move jobs to a queue of that name. The operands after a real "--" are exempt.
func checkPastedSeparator(args, operands []string) error {
	if separator := slices.Index(args, "--"); separator >= 0 {
		exempt := len(args[separator+1:])
		operands = operands[:max(0, len(operands)-exempt)]
	}

	for _, operand := range operands {
		if plain := value.PlainDashes(operand); plain != operand && strings.Trim(plain, "-") == "" {
			return fmt.Errorf("%q has a dash that is not a hyphen: retype it as --, or put it after --", operand)
		}
	}
	return nil
}

// onlyLists reports whether a parsed command line is a form of a strict command that changes nothing.
func onlyLists(flags *Flags, operands []string) bool {
	isOn := func(name string) bool { return flags.Lookup(name).Value.String() == "true" }

	switch flags.Name() {
	case "cluster", "cron": // every action of cron except list has an operand
		return len(operands) == 0
	case "batches":
		changesBatch := isOn("close") || isOn("abort") || isOn("delete")
		return !changesBatch && !slices.Contains(operands, "")
	case "set":
		return len(operands) <= 1
	case "retries":
		changesJobs := isOn("now") || isOn("bury") || isOn("delete")
		return !changesJobs
	}
	return false
}

// selector is the value of a flag that says what a strict command acts on. It notes a second value, which would
// replace the first, and what is left of a script's unset variable: an empty value, or the next flag.
type selector struct {
	flag.Value
	name     string
	flags    *Flags
	args     []string
	previous *string // nil until the flag is given
	mistake  *error  // the first one of the command line
}

// Set passes text to the wrapped flag, and returns its error. It also records a mistake if the value contradicts an
// earlier one, is missing or is empty, for parseStrictly to report.
func (s *selector) Set(text string) error {
	err := s.Value.Set(text)

	accumulates := s.name == "id"
	valueChanged := s.previous != nil && *s.previous != text
	wronglyEmpty := text == "" && s.name != "error" // an empty -error selects only the jobs that failed without one

	switch {
	case valueChanged && !accumulates:
		s.recordMistake(text, "the flag can be given only once")
	case s.isNextFlag(text):
		s.recordMistake(text, fmt.Sprintf("its value is missing; if you mean this text, write -%s=%s", s.name, text))
	case err == nil && wronglyEmpty:
		s.recordMistake(text, "the value is empty; to use the default, omit the flag")
	}

	s.previous = &text
	return err
}

// recordMistake saves an error about this flag's value, worded like those of package flag, unless the command line
// already has one.
func (s *selector) recordMistake(text, reason string) {
	if *s.mistake == nil {
		*s.mistake = fmt.Errorf("invalid value %q for flag -%s: %s", text, s.name, reason)
	}
}

// isNextFlag reports whether text is one of the command's flags, and follows this one as a separate argument.
func (s *selector) isNextFlag(text string) bool {
	plain := value.PlainDashes(text)
	name, _, _ := strings.Cut(strings.TrimLeft(plain, "-"), "=")
	if !strings.HasPrefix(plain, "-") || s.flags.Lookup(name) == nil {
		return false
	}

	for i := 1; i < len(s.args); i++ {
		followsThisFlag := strings.TrimLeft(s.args[i-1], "-") == s.name
		if s.args[i] == text && followsThisFlag {
			return true
		}
	}
	return false
}

// isSwitch reports whether option needs no value.
func isSwitch(option *flag.Flag) bool {
	value, ok := option.Value.(interface{ IsBoolFlag() bool })
	return ok && value.IsBoolFlag()
}

// OnlyFlags returns a usage error if a flag was given that is not in allowed, a space-separated list. Call it after
// parsing, for a form of a command that reads only some of its flags. form names it, as in "cluster remove". A switch
// that is turned off counts as not given.
func OnlyFlags(flags *Flags, form, allowed string) (err error) {
	flags.Visit(func(option *flag.Flag) {
		if isSwitch(option) && option.Value.String() == "false" {
			return
		}

		if !slices.Contains(strings.Fields(allowed), option.Name) {
			err = UsageError("-%s does not apply to %s; nothing was changed (qserver %s -help)",
				option.Name, form, flags.Name())
		}
	})
	return err
}
