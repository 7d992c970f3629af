package harness

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"qserver/cmd/qserver/cli"
)

// Command is one run of a subcommand.
type Command struct {
	Program string // default: Binary
	Args    []string
	Env     []string // additional variables
	Stdin   string
}

// Run returns the command's standard output. If it fails, the error's text is its standard error without the "qserver: "
// prefix, and [cli.ExitCode] returns its exit code.
func (c Command) Run(t testing.TB) (string, error) {
	t.Helper()
	if c.Program == "" {
		c.Program = Binary(t)
	}

	ctx, cancel := context.WithTimeout(t.Context(), 2*Timeout) // outlasts any wait that runs beside it
	defer cancel()

	var stderr strings.Builder
	cmd := exec.CommandContext(ctx, c.Program, c.Args...)
	cmd.Env = append(Environ(), c.Env...)
	cmd.Stdin = strings.NewReader(c.Stdin)
	cmd.Stderr = &stderr

	out, err := cmd.Output()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.Exited() {
		message := strings.TrimSpace(stderr.String())
		message = strings.TrimPrefix(message, "qserver: ")
		return string(out), cli.WithCode(exit.ExitCode(), errors.New(message))
	}

	if err != nil && t.Context().Err() == nil {
		t.Errorf("qserver %q: %v\n%s", c.Args, err, &stderr) // a hang must not pass for an expected failure
	}
	return string(out), err
}

// MustRun runs the command and returns its standard output. An error fails the test.
func (c Command) MustRun(t testing.TB) string {
	t.Helper()

	out, err := c.Run(t)
	if err != nil {
		t.Fatalf("qserver %q: %v\n%s", c.Args, err, out)
	}
	return out
}

// slowVariables slow down each start of an interpreter.
var slowVariables = []string{
	"PYTHONDONTWRITEBYTECODE", // an Environment comes without bytecode, so Python would compile Celery each time
	"NODE_EXTRA_CA_CERTS",     // Node would parse these and all built-in certificates, even if it uses no TLS
}

// Environ returns the test's environment without the variables that configure qserver or slow down an interpreter.
func Environ() []string {
	return slices.DeleteFunc(os.Environ(), func(variable string) bool {
		name, _, _ := strings.Cut(variable, "=")
		return strings.HasPrefix(name, "QSERVER_") || slices.Contains(slowVariables, name)
	})
}

// Run runs a subcommand and returns its standard output. See [Command.Run] for the error.
func Run(t testing.TB, args ...string) (string, error) {
	t.Helper()
	return Command{Args: args}.Run(t)
}

// MustRun runs a subcommand that must succeed, and returns its standard output.
func MustRun(t testing.TB, args ...string) string {
	t.Helper()
	return PipeTo(t, "", args...)
}

// PipeTo runs a subcommand with the given standard input, and returns its standard output. An error fails the test.
func PipeTo(t testing.TB, stdin string, args ...string) string {
	t.Helper()
	return Command{Args: args, Stdin: stdin}.MustRun(t)
}

// ErrText returns an error's text, or "" for nil.
func ErrText(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}
