package cli

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"golang.org/x/term"
)

// ErrDeclined is returned by Confirm if the answer was no.
var ErrDeclined = WithCode(ExitNotDone, errors.New("nothing was changed"))

// Confirm asks the user to approve what, such as "delete 312 dead messages in mail". It returns nil for yes, and
// ErrDeclined for no or the end of the input. If stdin is not a terminal, it returns a usage error that suggests -yes.
func Confirm(what string, stdin *os.File, stderr io.Writer) error {
	if !term.IsTerminal(int(stdin.Fd())) {
		return UsageError("nothing was changed: this would %s, and there is no terminal to confirm on; "+
			"pass -yes to proceed", what)
	}

	input := bufio.NewReader(stdin)
	for {
		fmt.Fprintf(stderr, "%s? [y/n] ", what)
		answer, err := input.ReadString('\n')
		switch strings.ToLower(strings.TrimSpace(answer)) {
		case "y", "yes":
			return nil
		case "n", "no":
			return ErrDeclined
		}

		// The error comes second, because an answer may end at EOF without a line break.
		if err != nil {
			return ErrDeclined
		}
	}
}
