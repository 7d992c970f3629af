package cli

import (
	"context"
	"errors"
	"flag"
	"io"
	"math"
	"slices"

	"qserver/cmd/qserver/config"
	"qserver/cmd/qserver/terminal"
	"qserver/internal/value"
)

// Command is a subcommand, such as status in qserver status.
type Command struct {
	Name  string
	Usage string // arguments, as in the help
	Short string // one-line summary for the list of commands
	Help  string // the text of qserver NAME -help, between the usage line and the flags

	// Run declares its flags and calls Parse or ParseOperands before it has any effect, because Flags relies on that.
	Run func(ctx context.Context, args, environ []string, stdout, stderr io.Writer) error
}

// Flags returns the flags that the command declares. It has none if it takes the server's.
func (c Command) Flags() *Flags {
	err := c.Run(context.Background(), []string{"-help"}, nil /* environ */, io.Discard, io.Discard)
	if help, ok := errors.AsType[helpRequest](err); ok {
		return help.flags
	}
	return NewFlags(c.Name)
}

// helpRequest is the error with which parsing stops a command at -help.
type helpRequest struct{ flags *Flags }

func (helpRequest) Error() string { return flag.ErrHelp.Error() }
func (helpRequest) Unwrap() error { return flag.ErrHelp }

// Escaping returns the commands with their standard output passed through terminal.Escape.
func Escaping(commands ...Command) (escaping []Command) {
	for _, command := range commands {
		run := command.Run
		command.Run = func(ctx context.Context, args, environ []string, stdout, stderr io.Writer) error {
			return run(ctx, args, environ, terminal.Escape(stdout), stderr)
		}
		escaping = append(escaping, command)
	}
	return escaping
}

// ParseOperands reads a subcommand's flags and returns the other arguments. If the subcommand deletes, moves or changes
// membership, an empty operand and an empty or repeated selector are usage errors.
func ParseOperands(flags *Flags, args []string) (operands []string, err error) {
	if slices.Contains(strictCommands, flags.Name()) {
		operands, err = parseStrictly(flags, args)
	} else {
		operands, err = config.ParseArgs(flags.FlagSet, args)
	}

	if errors.Is(err, flag.ErrHelp) {
		return nil, helpRequest{flags}
	}
	if err != nil {
		err = UsageError("%s: %w (qserver %s -help)", flags.Name(), err, flags.Name())
	}
	return operands, err
}

// Parse parses a subcommand's flags and returns its operands. It returns a usage error unless there is one operand for
// each of names. Names in brackets, such as "[ID]", are optional and must come last.
func Parse(flags *Flags, args []string, names ...string) ([]string, error) {
	operands, err := ParseOperands(flags, args)
	if err != nil {
		return nil, err
	}

	command := flags.Name()
	if len(operands) < len(names) {
		missing := names[len(operands)]
		optional := missing[0] == '['
		if !optional {
			return nil, UsageError("%s: %s is missing (qserver %s -help)", command, missing, command)
		}
	}
	if len(operands) > len(names) {
		surplus := operands[len(names)]
		return nil, UsageError("%s: unexpected argument %q (qserver %s -help)", command, surplus, command)
	}

	return operands, nil
}

// Number returns a flag parser that stores an integer in *to. It rejects values below least, and those that do not fit
// in 32 bits.
func Number[T int | uint32](to *T, least T) func(string) error {
	most := uint32(math.MaxUint32)
	if T(most) < 0 { // T is int, and overflows on this 32-bit platform
		most = math.MaxInt32
	}
	return value.Count(to, least, T(most))
}
