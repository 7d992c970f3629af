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

// addAdminFlag declares -admin. variables says which ones provide its default.
func (r *Server) addAdminFlag(variables string) {
	description := "HTTP address or URL of the server, or a list of nodes such as q1,q2,q3 " +
		"(default " + variables + ", or " + DefaultAddress + ")"
	r.flags.Func("admin", "ADDRESS", "", description, r.lastWins("admin", func(list string) error {
		if continuesList(list, r.flags.Arg(0)) { // during parsing, that is the next argument
			return errors.New("the next argument may be part of the list: remove the last comma, or the space after it")
		}
		return r.setAdmin(list)
	}))
}

// addCredentialFlags declares the flags that say how to verify a server and authenticate to it.
func (r *Server) addCredentialFlags(environ []string) {
	r.flags.Func("server", "NAME", "", "use a saved server and its credentials; see qserver help servers",
		r.lastWins("server", func(name string) error {
			r.pendingSavedName = name
			return nil
		}))
	r.flags.StringVar(&r.adminCA, "admin-ca", "FILE", cli.Getenv(environ, "QSERVER_ADMIN_CA"),
		"use TLS and verify the server with the CA certificate in FILE")
	r.flags.StringVar(&r.secretFile, "repl-secret-file", "FILE", cli.Getenv(environ, "QSERVER_REPL_SECRET_FILE"),
		"authenticate to a remote server with its replication secret")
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
