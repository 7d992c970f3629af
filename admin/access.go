package admin

import (
	"net/http"

	"qserver/admin/routes"
)

// endpoint is the row of the route table that applies to a request. It names the handler and the access rules.
type endpoint struct {
	routes.Match
	mounted http.Handler // serves a row of routes.Mounted; nil: the program supplies none
}

// findEndpoint returns the handler and access rules for a request.
func (s *Server) findEndpoint(r *http.Request) endpoint {
	return endpoint{Match: routes.Find(r.Method, r.URL), mounted: s.Endpoints[r.URL.EscapedPath()]}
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
