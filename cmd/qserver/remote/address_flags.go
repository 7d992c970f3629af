package remote

import (
	"errors"
	"regexp"
	"strings"
)

// addAddressFlags registers -admin and -server.
func (r *Server) addAddressFlags() {
	r.flags.Func("admin", "", onlyOnce(func(list string) error {
		if continuesList(list, r.flags.Arg(0)) { // during parsing, that is the next argument
			return errors.New("the next argument may be part of the list: remove the last comma, or the space after it")
		}
		return r.setAdmin(list)
	}))

	r.flags.Func("server", "", onlyOnce(func(name string) error {
		r.pendingSavedName = name
		return nil
	}))
}

// onlyOnce returns a flag setter that refuses to replace one server with another. The two are not joined into a list,
// because the second may be meant to override a script's default, which must then never receive the request.
func onlyOnce(set func(string) error) func(string) error {
	var previous string
	return func(text string) error {
		if previous != "" && text != previous {
			return errors.New("the flag can be given only once; list a cluster's nodes as in -admin q1,q2,q3, " +
				"or set a default in QSERVER_ADMIN")
		}

		previous = text
		return set(text)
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
