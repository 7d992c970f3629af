package admin

import (
	"net/http"

	"qserver/access"
	"qserver/admin/routes"
)

// endpoint is the row of the route table that applies to a request. It names the handler and the access rules.
type endpoint struct {
	routes.Match
	mounted http.Handler // serves a row of routes.Mounted; nil: the program supplies none
}

// findEndpoint returns the handler and access rules for a request. They come from the route table, unless the program
// has registered the path in s.Parts or, failing that, in s.Handlers. Health checks cannot be overridden.
func (s *Server) findEndpoint(r *http.Request) endpoint {
	path := r.URL.EscapedPath()
	route := endpoint{
		Match:   routes.Find(r.Method, r.URL),
		mounted: s.Endpoints[path], // set for the replication and cluster endpoints
	}
	if route.Handler == routes.Health || route.Handler == routes.Ready {
		return route
	}

	// A Part says itself whether it needs a login or the secret.
	if part, ok := s.Parts[path]; ok {
		inherited := route.Flags & (routes.ShowsMessages | routes.OpenLocally)
		return part.endpoint(r.Method, inherited)
	}

	// A bare handler has no access rules, so it keeps the table's restrictions.
	if handler := s.Handlers[path]; handler != nil {
		inherited := route.Flags & (routes.ShowsMessages | routes.NeverAnonymous | routes.SecretOnly)
		part := Part{Handler: handler, Needs: access.Manage}
		return part.endpoint(r.Method, inherited)
	}
	return route
}

// endpoint converts p, a handler that the program has registered with its access rules, into a route. inherited holds
// the flags that routes.Table has for the same path.
func (p Part) endpoint(method string, inherited routes.Flags) endpoint {
	row := routes.Route{Handler: routes.Mounted, Permission: p.Needs, Flags: inherited | routes.MethodFlags(method)}

	// Local clients are exempt from logging in only for statistics.
	needsMoreThanStats := p.Needs&^access.Count != 0
	if needsMoreThanStats {
		row.Flags &^= routes.OpenLocally
	}
	if p.Secret {
		row.Flags |= routes.SecretOnly
	}

	// The audit log must be able to say who acted.
	isAudited := p.Action != ""
	if isAudited {
		row.Flags |= routes.NeverAnonymous
	}
	if row.Has(routes.Mutates) {
		row.Audit = p.Action
	}

	return endpoint{Route: row, mounted: p.Handler}
}

// mustLogin reports whether an anonymous request to a route with these flags is refused.
func (s *Server) mustLogin(r *http.Request, route routes.Flags) bool {
	isLocal := isLocalRequest(r)
	onNetwork := s.Public || !isLocal

	switch {
	case route.Has(routes.NeverAnonymous), route.Has(routes.SecretOnly):
		return true
	case route.Has(routes.OpenLocally) && isLocal:
		return false
	case s.Accounts != nil: // the server has users
		return true
	case onNetwork && !s.Insecure:
		return true
	}

	// Anyone may read counts. Only making changes or reading messages can still need a login.
	return route.Sensitive() && (s.LoginToChange || !isLocal)
}

// authenticate identifies the sender as the route requires. If ok is false it has written the response.
func (s *Server) authenticate(w http.ResponseWriter, r *http.Request, route routes.Flags) (from sender, ok bool) {
	if route.Has(routes.Public) {
		return from, true
	}

	from, ok = s.identify(w, r, route)
	if !ok {
		return from, false
	}

	if route.Has(routes.SecretOnly) && !from.secret {
		return s.authenticateSecret(w, r) // a user's login is not enough
	}
	return from, true
}
