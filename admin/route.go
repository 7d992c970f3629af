package admin

import (
	"fmt"
	"net/http"
	"strings"

	"qserver/access"
	"qserver/admin/routes"
	"qserver/internal/apitypes"
)

// route dispatches a request by its raw path. A ServeMux would redirect queue names such as ".." and "a//b".
func (s *Server) route(w http.ResponseWriter, r *http.Request) { s.routeTo(s.serveChecked, w, r) }

// routeTo authenticates a request and passes it to serve. While Server.Hold is in effect, the request first waits,
// unless it is a health check, which must show that the process is alive.
func (s *Server) routeTo(
	serve func(http.ResponseWriter, *http.Request, endpoint, sender), w http.ResponseWriter, r *http.Request,
) {
	r.URL.RawPath = escapeUnsafePathBytes(r.URL.RawPath)
	route := s.findEndpoint(r)

	if route.Handler != routes.Health {
		s.waitWhileOnHold(r.Context())
	}

	from, ok := s.authenticate(w, r, route.Flags)
	if !ok {
		return
	}
	if ok := s.checkURLLength(w, r, route, from); !ok {
		return
	}

	from.BeginUse(r.RemoteAddr)
	defer from.EndUse()
	serve(w, r, route, from)
}

// serveChecked calls serve, unless the request has a parameter that the endpoint would silently ignore.
func (s *Server) serveChecked(w http.ResponseWriter, r *http.Request, route endpoint, from sender) {
	if err := checkInput(r, route.Match); err != nil {
		writeError(w, r, http.StatusBadRequest, err.Error())
		return
	}
	s.serve(w, r, route, from)
}

// escapeUnsafePathBytes percent-encodes the bytes that a client should have escaped in a raw path, but did not.
// Otherwise URL.EscapedPath would re-encode the decoded path, and lose track of which slashes were escaped.
func escapeUnsafePathBytes(raw string) string {
	const unsafePunctuation = "\"<>\\^`{|}"

	var escaped strings.Builder
	for i := range len(raw) {
		char := raw[i]
		isVisibleASCII := '!' <= char && char <= '~'
		needsEscape := !isVisibleASCII || strings.IndexByte(unsafePunctuation, char) >= 0

		if needsEscape {
			fmt.Fprintf(&escaped, "%%%02X", char) // a space becomes %20
		} else {
			escaped.WriteByte(char)
		}
	}
	return escaped.String()
}

// countOnly holds the permissions of an anonymous sender when reading messages requires authentication.
var countOnly, _ = access.Parse("count=*")

// serve handles an authenticated request. It forwards the request to the leader if the route requires that.
func (s *Server) serve(w http.ResponseWriter, r *http.Request, route endpoint, caller sender) {
	caller, ok := s.confirmSender(w, r, route.Flags, caller)
	if !ok {
		return
	}

	caller.Permissions = s.effectivePermissions(r, route, caller)
	r, release := s.watchSender(w, r, route.Match, caller)
	defer release()

	handler := s.handlerOf(route)
	if handler == nil {
		writeNoRoute(w, r, route)
		return
	}

	// The leader checks a forwarded session again, since it may know of a logout that the forwarding node does not.
	if route.Has(routes.Leader) {
		if ok := s.checkForwardedSession(w, r, caller); !ok {
			return
		}
		if responded := s.forwardToLeader(w, r, route.Match, caller); responded {
			return
		}
	}

	s.serveLocally(w, r, handler, route, caller)
}

// effectivePermissions returns the caller's permissions for this request. Errors and job classes reveal what messages
// contain, so an anonymous sender is limited to the counts if reading messages would need a login.
func (s *Server) effectivePermissions(r *http.Request, route endpoint, caller sender) *access.Permissions {
	anonymous := caller.Name == "" && !caller.secret
	if anonymous && route.Has(routes.MayShowErrors) && s.mustLogin(r, routes.ShowsMessages) {
		return countOnly
	}
	return caller.Permissions
}

// serveLocally checks the permission and calls handler, with auditing where the route requires it.
func (s *Server) serveLocally(
	w http.ResponseWriter, r *http.Request, handler http.Handler, route endpoint, caller sender,
) {
	// The API checks permissions and audits by itself, per queue.
	if route.Handler == routes.API {
		handler.ServeHTTP(w, r)
		return
	}

	if ok := s.checkPermission(w, r, caller, route); !ok {
		return
	}

	// A backup writes its own audit entry, because it can fail after its status is sent.
	if route.Audit != "" && route.Handler != routes.Backup {
		handler = s.audit().Recorded(route.Audit, caller.Name, handler)
	}
	handler.ServeHTTP(w, r)
}

// handlerOf returns the handler of route, or nil if no route matched or this server does not offer the endpoint.
func (s *Server) handlerOf(route endpoint) http.Handler {
	switch route.Handler {
	case routes.Health:
		return http.HandlerFunc(s.serveHealth)
	case routes.Ready:
		return http.HandlerFunc(s.serveReady)
	case routes.Dashboard:
		return http.HandlerFunc(s.serveDashboard)
	case routes.Status:
		return http.HandlerFunc(s.serveStatus)
	case routes.API:
		return http.HandlerFunc(s.serveAPI)
	case routes.Backup:
		return s.backupHandler(route.Audit)
	case routes.ConfirmBackup:
		return http.HandlerFunc(s.serveConfirmBackup)
	case routes.RPC:
		return s.kyoto
	case routes.Metrics:
		return s.Metrics
	case routes.Manual:
		return s.Manual
	case routes.Mounted:
		return route.mounted
	case routes.Pprof:
		if s.Pprof {
			return http.HandlerFunc(s.servePprof)
		}
	}
	return nil
}

// serveAPI passes a request to the API. It responds with 503 while no store is attached, as during recovery.
func (s *Server) serveAPI(w http.ResponseWriter, r *http.Request) {
	backend := s.attached.Load()
	if backend == nil {
		refuse(w, r, http.StatusServiceUnavailable, apitypes.CodeRecovering, s.recoveryProgress())
		return
	}

	backend.api.ServeHTTP(w, r)
}

// writeNoRoute writes the error for an unknown endpoint or an unsupported method.
func writeNoRoute(w http.ResponseWriter, r *http.Request, route endpoint) {
	status, why := route.Refusal(w.Header())
	refuse(w, r, status, apitypes.CodeUnsupported, why)
}
