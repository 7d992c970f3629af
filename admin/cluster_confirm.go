package admin

import (
	"context"
	"net/http"
	"time"

	"qserver/access"
	"qserver/admin/routes"
	"qserver/internal/apitypes"
)

// A follower's auth file may be stale, so the leader's decides who may change anything or read a job. The leader checks
// the sender of each request that is forwarded to it. Before a follower serves such a request itself, it has the leader
// confirm the sender.

const (
	// confirmPath exists only on the cluster port. The response has the sender's permissions in permissionsHeader.
	confirmPath = "/users/v1/confirm"

	confirmReadTimeout = 2 * time.Second

	notLeadersUser = "log in as a user in the -auth-file of the cluster's leader"
)

// confirmSender returns the sender with the permissions that the leader grants. If ok is false, it has written the
// response. A read needs no confirmation while the leader is unavailable, because operators need it most then.
func (s *Server) confirmSender(w http.ResponseWriter, r *http.Request, route routes.Flags, from sender) (_ sender, ok bool) {
	if s.Cluster == nil || !from.Account() || !route.Sensitive() || route.Has(routes.Leader) {
		return from, true
	}

	timeout := requestTimeout
	if !route.Has(routes.Mutates) {
		if !s.Cluster.HasLeader() || s.Cluster.Leads() { // Leader would wait if the majority has just been lost
			return from, true
		}
		timeout = confirmReadTimeout
	}

	leader := s.Cluster.Leader()
	if leader == nil { // this node is the leader
		return from, true
	}

	ctx, cancel := context.WithTimeout(r.Context(), timeout)
	defer cancel()
	request, _ := http.NewRequestWithContext(ctx, http.MethodGet, confirmPath, http.NoBody) // constants cannot fail
	request.RemoteAddr = r.RemoteAddr

	response := headerRecorder{header: make(http.Header)}
	leader.ServeHTTP(&response, withSenderHeaders(request, from))
	permissions, err := access.Parse(response.header.Get(permissionsHeader))

	switch {
	case response.status == http.StatusNoContent && err == nil:
		from.Permissions = permissions
	case response.status == http.StatusNotFound: // 1.9 has checked that the user exists before it looked at the path
	case response.status == http.StatusUnauthorized:
		s.writeUnauthorized(w, r, notLeadersUser)
		return from, false
	case route.Has(routes.Mutates):
		refuse(w, r, http.StatusServiceUnavailable, apitypes.CodeNoLeader,
			"no leader has confirmed the login: this requires a majority of the servers to be running")
		return from, false
	}
	return from, true
}

// serveConfirmation responds to confirmSender, with the user as this node's accounts have it.
func serveConfirmation(w http.ResponseWriter, user access.User) {
	w.Header().Set(permissionsHeader, user.Permissions.String())
	w.WriteHeader(http.StatusNoContent)
}

// headerRecorder is an http.ResponseWriter that discards the body.
type headerRecorder struct {
	status int
	header http.Header
}

func (h *headerRecorder) Header() http.Header            { return h.header }
func (h *headerRecorder) Write(data []byte) (int, error) { return len(data), nil }
func (h *headerRecorder) WriteHeader(status int)         { h.status = status }
