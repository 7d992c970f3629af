package remote

import (
	"context"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strings"

	"qserver/cmd/qserver/cli"
)

// addAddressFlags registers -admin and -server.
func (r *Server) addAddressFlags() {
	r.flags.Func("admin", "", r.lastWins("admin", func(list string) error {
		if continuesList(list, r.flags.Arg(0)) { // during parsing, that is the next argument
			return errors.New("the next argument may be part of the list: remove the last comma, or the space after it")
		}
		return r.setAdmin(list)
	}))

	r.flags.Func("server", "", r.lastWins("server", func(name string) error {
		r.pendingSavedName = name
		return nil
	}))
}

// lastWins returns a flag setter that warns if one server replaces another. The two are not joined into a list, because
// the second may be meant to override a script's default, which must then never receive the request. For destructive
// commands, cli.Parse refuses the second.
func (r *Server) lastWins(flagName string, set func(string) error) func(string) error {
	var previous string
	return func(text string) error {
		if previous != "" && text != previous {
			ignored, _, _ := strings.Cut(previous, "?") // a query may contain a secret
			r.warn("-%s %s is ignored, because only the last -%[1]s applies; "+
				"to use several nodes, list them as in -admin q1,q2,q3", flagName, cli.Printable(ignored))
		}

		previous = text
		return set(text)
	}
}

func (r *Server) warn(format string, args ...any) {
	r.warnings += "qserver: warning: " + fmt.Sprintf(format, args...) + "\n"
}

// PrintWarnings reports each ignored address once, to the writer of WithNotes. Send and Open call it. A command that
// uses neither must call it after Port or Nodes.
func (r *Server) PrintWarnings(ctx context.Context) {
	if notes, ok := ctx.Value(notesKey{}).(io.Writer); ok && r.warnings != "" {
		fmt.Fprint(notes, r.warnings)
		r.warnings = ""
	}
}

var endsInPort = regexp.MustCompile(`:\d+/?,?$`)

// continuesList reports whether the shell may have split the argument next off a list, as in -admin q1, q2. A command
// would take it for a queue or a job's body. After an address with a port, a plain word does not count as a host.
func continuesList(list, next string) bool {
	isOperand := next != "" && !strings.HasPrefix(next, "-")
	if !isOperand || !strings.HasSuffix(list, ",") {
		return false
	}
	return !endsInPort.MatchString(list) || endsInPort.MatchString(next) || strings.Contains(next, "://")
}
