// Package routes decides access to the HTTP port. Table has one row for each endpoint; a request that matches no row is refused.
//
// Start reading at [Table]. [Find] looks up a request's [Route], and returns it in a [Match].
package routes

import (
	"net/http"
	"net/url"
	"slices"
	"strings"

	"qserver/access"
	"qserver/storage/settings"
)

// Path prefixes of the JSON API and of Kyoto Tycoon's procedures.
const (
	APIPrefix = "/api/v1"
	RPCPrefix = "/rpc/"
)

// Route is one row of Table.
type Route struct {
	Methods []string
	Path    string // {x} matches one segment, {x...} the rest of the path
	Handler Handler

	// Permission is required on all queues. Rows of the API handler require it only on the queue or pattern in the path or, if there is none, on
	// at least one queue: their responses omit the others.
	Permission access.Permission
	Flags
	Audit string // the action's name in the audit log; "": not recorded
}

// Handler identifies the code that serves a route.
type Handler int

// The handlers.
const (
	None Handler = iota // there is no row: the request is refused
	Health
	Ready
	Dashboard
	Manual
	Status
	Metrics
	Pprof
	API
	RPC
	Mounted // supplied by the program that runs the server
	Journal // served only on the cluster port, whose peers have proved that they know the secret
	Backup
	ConfirmBackup
)

// Flags determine who must authenticate for a route, and which node serves it.
type Flags uint8

// The flags.
const (
	Mutates        Flags = 1 << iota
	ShowsMessages        // the response has message bodies, their errors or audit entries
	Leader               // followers forward the request to the cluster's leader
	Public               // never requires authentication
	OpenLocally          // requires no authentication from this machine, because Kyoto Tycoon's clients have none
	NeverAnonymous       // requires authentication in every mode
	SecretOnly           // requires the server's secret; no user's permission is enough
	MayShowErrors        // the response includes errors or job classes of messages if the sender may see them
)

// Has reports whether any of the given flags is set.
func (f Flags) Has(flags Flags) bool { return f&flags != 0 }

// Sensitive reports whether the route may require authentication even where counts are open to anyone.
func (f Flags) Sensitive() bool { return f.Has(Mutates | ShowsMessages) }

// methodFlags returns the flags to assume when only the method of a request is known.
func methodFlags(method string) Flags {
	if slices.Contains(get, method) {
		return 0 // the request only reads
	}
	return Mutates
}

// Match is the result of a lookup. If Handler is None, Flags say who must authenticate before learning why the request is refused.
type Match struct {
	Route
	Scope  settings.Scope // the queue or pattern in the path
	Scoped bool           // the path contains a queue or pattern, so Scope is valid
	ID     string         // the path's other variable

	path    string
	allowed []string // methods of the other rows with this path
}

// Find returns the row of Table that serves an HTTP request, with the variables of its path. It does not clean the
// path, because ".." and "a//b" are valid queue names. If no route fits, the result describes how to refuse the
// request.
func Find(method string, requestURL *url.URL) Match {
	path, byQuery := canonical(requestURL) // byQuery: /queue?name=Q was rewritten to /queues/Q

	// The routes that fit the path but not the method determine the Allow header, and who may see the refusal.
	var allowedMethods []string
	var authFlags Flags

	for _, route := range Table {
		match, ok := route.match(path)
		if !ok {
			continue
		}

		// A catch-all route must not serve a path that has a route of its own, or that was rewritten. Table lists
		// specific routes before their catch-all, so they have been seen by now.
		isCatchAll := route.Fallback()
		hasOwnRoute := allowedMethods != nil
		if isCatchAll && (hasOwnRoute || byQuery) {
			continue
		}

		if slices.Contains(route.Methods, method) {
			match.path = requestURL.EscapedPath()
			return match
		}

		if !isCatchAll {
			allowedMethods = append(allowedMethods, route.Methods...)

			// The refusal inherits this route's authentication rule, whichever of the three it has.
			authFlags |= route.Flags & (Public | NeverAnonymous | SecretOnly)
		}
	}

	refusal := Route{Flags: refusalFlags(method, path) | authFlags}
	return Match{Route: refusal, path: requestURL.EscapedPath(), allowed: allowedMethods}
}

// refusalFlags returns the flags to assume for a request that has no row.
func refusalFlags(method, path string) Flags {
	if strings.HasPrefix(path, RPCPrefix) {
		return OpenLocally // procedures read by POST too
	}
	return methodFlags(method)
}

// canonical returns the path of requestURL in the form that the route table uses.
//
// A queue may be named "." or "..", which many clients remove from a path. The API therefore also accepts
// /queue/settings?name=Q for /queues/Q/settings. byQuery reports that requestURL has this form.
func canonical(requestURL *url.URL) (path string, byQuery bool) {
	path = requestURL.EscapedPath()

	rest, ok := strings.CutPrefix(path, APIPrefix+"/queue")
	isWholeSegment := rest == "" || rest[0] == '/' // rules out /queues
	if ok && isWholeSegment {
		queueName := requestURL.Query().Get("name")
		return APIPrefix + "/queues/" + url.PathEscape(queueName) + rest, true
	}

	if strings.HasPrefix(path, RPCPrefix) {
		return requestURL.Path, false // procedure names are matched after percent-decoding
	}

	return path, false
}

// Fallback reports whether the route ends in a catch-all such as {x...}. It then applies only to paths that no earlier
// row of Table has.
func (r Route) Fallback() bool { return strings.HasSuffix(r.Path, "...}") }

// match reports whether an escaped path fits r.Path, and extracts its variables. It does not check the method.
func (r Route) match(path string) (result Match, ok bool) {
	result.Route = r

	// Each round consumes the pattern's literal text up to the next variable, and then that variable's value.
	pattern := r.Path
	for {
		literal, rest, hasVariable := strings.Cut(pattern, "{")
		path, ok = strings.CutPrefix(path, literal)
		if !ok {
			return result, false
		}
		if !hasVariable {
			return result, path == ""
		}

		var placeholder string
		placeholder, pattern, _ = strings.Cut(rest, "}")
		path, ok = result.consumeVariable(placeholder, path)
		if !ok {
			return result, false
		}
	}
}

// consumeVariable stores the value at the start of path, and returns what follows it. The placeholder "name" takes one
// segment, and "name..." the whole path. ok is false if the value is invalid.
func (m *Match) consumeVariable(placeholder, path string) (rest string, ok bool) {
	variable, isCatchAll := strings.CutSuffix(placeholder, "...")
	end := strings.IndexByte(path, '/')
	if end < 0 || isCatchAll {
		end = len(path)
	}

	value, err := url.PathUnescape(path[:end])
	if err != nil {
		return "", false
	}

	return path[end:], m.setVariable(variable, value)
}

// setVariable stores the value of one of the path's variables, and reports whether it is valid there.
func (m *Match) setVariable(variable, value string) bool {
	switch variable {
	case "name":
		m.Scope = settings.Scope{Name: value}
		m.Scoped = true
	case "pattern":
		m.Scope = settings.ParseScope(value)
		m.Scoped = true
		return m.Scope.Prefix // a plain queue name is not a pattern
	default:
		m.ID = value
	}

	return true
}

// Refusal returns the status and the error text for a request that nothing serves. For a wrong method it sets Allow in
// header.
func (m Match) Refusal(header http.Header) (status int, text string) {
	const noEndpoint = "no such endpoint: " + APIPrefix + "/openapi.yaml lists the endpoints"

	switch {
	case m.allowed != nil:
		methods := slices.Sorted(slices.Values(m.allowed))
		methods = slices.Compact(methods)
		list := strings.Join(methods, ", ")
		header.Set("Allow", list)
		return http.StatusMethodNotAllowed, "method not allowed; allowed: " + list
	case strings.HasPrefix(m.path, RPCPrefix):
		name, _ := url.PathUnescape(m.path[len(RPCPrefix):]) // EscapedPath is always valid
		return http.StatusNotImplemented, "not implemented: " + name
	case strings.HasPrefix(m.path, APIPrefix+"/queues/"):
		return http.StatusNotFound, noEndpoint + "; a / in a queue's name is written %2F"
	case strings.HasPrefix(m.path, APIPrefix+"/"):
		return http.StatusNotFound, noEndpoint
	}

	return http.StatusNotFound,
		"no such endpoint: try /healthz, /readyz or /metrics, or see /api/v1/openapi.yaml for the others"
}
