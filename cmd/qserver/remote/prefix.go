package remote

import (
	"cmp"
	"encoding/json"
	"net/url"
	"strings"

	"qserver/cmd/qserver/cli"
)

// Prefix returns the prefix of the QSERVER_URL that r follows, or "".
func (r *Server) Prefix() string {
	if r.app == nil {
		return ""
	}
	return r.app.Prefix
}

// StoredName returns the server's name for a name that the user has typed: it adds the prefix. It refuses a name that
// already has the prefix, because doubling it would reach a queue that no worker reads. An empty name stays empty.
func (r *Server) StoredName(typed string) (string, error) {
	prefix := r.Prefix()
	if prefix == "" || typed == "" {
		return typed, nil
	}

	if strings.HasPrefix(typed, prefix) {
		return "", cli.UsageError("%s already starts with %s, the prefix that QSERVER_URL adds: "+
			"omit the prefix, or select the server with -admin to use full names", cli.Quoted(typed), prefix)
	}
	return prefix + typed, nil
}

// StoredQueue is StoredName for a queue or a pattern. It warns if another setting has overridden a prefix that the name
// lacks.
func (r *Server) StoredQueue(typed string) (string, error) {
	if typed != "" && !strings.HasPrefix(typed, r.ignoredPrefix) {
		r.warn("%s does not get QSERVER_URL's prefix %s, because QSERVER_ADMIN or the configuration file names the server",
			cli.Quoted(typed), r.ignoredPrefix)
		r.ignoredPrefix = "" // once is enough
	}

	// The client packages read {mail} as mail.
	inBraces := strings.HasPrefix(typed, "{") && strings.HasSuffix(typed, "}") && typed != "{}"
	if inBraces && r.Prefix() != "" {
		typed = typed[1 : len(typed)-1]
	}
	return r.StoredName(typed)
}

// TypedName reverses StoredName, for a command line that is suggested to the user.
func (r *Server) TypedName(stored string) string { return strings.TrimPrefix(stored, r.Prefix()) }

// Covers reports whether a queue or pattern lies within the prefix.
func (r *Server) Covers(stored string) bool { return strings.HasPrefix(stored, r.Prefix()) }

// isForeign reports whether a row of a list is about a queue or pattern outside the prefix.
func (r *Server) isForeign(row json.RawMessage) bool {
	if r.Prefix() == "" {
		return false
	}

	var subject struct {
		Queue   string `json:"queue"`
		Escaped string `json:"name_escaped"` // of a queue or pattern with settings
	}
	_ = json.Unmarshal(row, &subject) // the caller reports a row that cannot be decoded
	scope, _ := url.PathUnescape(subject.Escaped)

	name := cmp.Or(subject.Queue, scope)
	return name != "" && !r.Covers(name)
}
