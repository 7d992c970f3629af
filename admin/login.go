package admin

import (
	"context"
	"errors"
	"net/http"
	"net/netip"
	"strings"

	"qserver/access"
	"qserver/admin/routes"
	"qserver/internal/apitypes"
)

// sender is the identity behind a request. The zero value is an anonymous client.
type sender struct {
	access.User
	secret  bool            // authenticated with the server's secret
	session context.Context // canceled when the browser session ends; nil without a session

	logoutKey string // identifies the session in a cluster; "" if it is valid on this server only
}

// identify authenticates a request by token, password, session cookie or the server's secret. It accepts an anonymous
// sender if the route needs no authentication. If ok is false, it has already written the error response.
func (s *Server) identify(w http.ResponseWriter, r *http.Request, route routes.Flags) (caller sender, ok bool) {
	scheme, token, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	scheme = strings.ToLower(scheme)

	if s.Accounts != nil {
		switch scheme {
		case "bearer":
			return s.authenticateToken(w, r, token)
		case "basic":
			return s.authenticatePassword(w, r)
		case "":
			if loggedIn, ok := s.sessions.authenticate(s.Accounts, r); ok {
				return loggedIn, true
			}
		}
	}

	if scheme == "digest" {
		return s.authenticateSecret(w, r)
	}
	if !s.mustLogin(r, route) {
		return sender{}, true // anonymous
	}
	return s.demandLogin(w, r)
}

// demandLogin asks an unidentified sender for the server's secret, except in a browser where that challenge would block
// the page on a password prompt. If ok is false, it has already written the error response.
func (s *Server) demandLogin(w http.ResponseWriter, r *http.Request) (from sender, ok bool) {
	switch {
	case s.Accounts != nil && fromBrowser(r):
		s.writeUnauthorized(w, r, "log in as a user of this server")
		return sender{}, false
	case fromBrowser(r) && proxied(r):
		s.writeUnauthorized(w, r, "requests through a proxy, or under another name than localhost, need a login,"+
			" and the server has no users: start it with -auth-file, or with -insecure to show statistics only")
		return sender{}, false
	}
	return s.authenticateSecret(w, r)
}

// authenticateToken authenticates a request with a bearer token. If ok is false, it has already responded with 401.
func (s *Server) authenticateToken(w http.ResponseWriter, r *http.Request, token string) (from sender, ok bool) {
	user, ok := s.Accounts.Token(strings.TrimSpace(token))
	if !ok {
		s.writeUnauthorized(w, r, "no user has this token")
		return sender{}, false
	}
	return sender{User: user}, true
}

// authenticatePassword authenticates a request with HTTP Basic credentials. The response to a wrong password is
// delayed. If ok is false, it has already written the error response.
func (s *Server) authenticatePassword(w http.ResponseWriter, r *http.Request) (from sender, ok bool) {
	name, password, _ := r.BasicAuth()
	user, err := s.checkPassword(r, name, password)
	from = sender{User: user}

	if errors.Is(err, access.ErrWrongLogin) {
		s.writeUnauthorized(w, r, "wrong user or password")
		return from, false
	}
	if err != nil {
		message := "the password could not be checked: " + err.Error() + "; try again later"
		refuse(w, r, http.StatusServiceUnavailable, apitypes.CodeUnavailable, message)
		return from, false
	}

	return from, true
}

// checkPassword returns the user with this name and password, or access.ErrWrongLogin after a delay. Any other error
// means that the password could not be checked. s.Accounts must not be nil.
func (s *Server) checkPassword(r *http.Request, name, password string) (access.User, error) {
	ctx, cancel := context.WithTimeout(r.Context(), headerTimeout)
	defer cancel()

	address, err := netip.ParseAddrPort(r.RemoteAddr)
	if err != nil {
		return access.User{}, err
	}

	user, err := s.Accounts.Login(ctx, address.Addr().String(), name, password)
	if errors.Is(err, access.ErrWrongLogin) {
		s.recordWrongLogin(address.Addr())
	}
	return user, err
}

// recordWrongLogin counts a wrong password, and logs a warning at most once a minute.
func (s *Server) recordWrongLogin(from netip.Addr) {
	count := s.wrongLogins.Add(1)
	s.wrongLoginWarnings.Do(func() {
		s.log.Warn("wrong password on the HTTP port", "last_from", from, "since_start", count)
	})
}

// authenticateSecret authenticates a request with the server's secret (HTTP Digest), which grants full access. If ok is
// false, it has already written the error response. s.Authorize writes that response itself, so a server with accounts
// adds its Basic challenge beforehand, and removes the challenge on success.
func (s *Server) authenticateSecret(w http.ResponseWriter, r *http.Request) (from sender, ok bool) {
	if s.Authorize == nil {
		s.writeUnauthorized(w, r, "this request needs a login, and the server has no users: start it with -auth-file")
		return from, false
	}

	if s.Accounts != nil {
		w.Header().Add("WWW-Authenticate", basicChallenge)
	}
	if !s.Authorize(w, r) {
		return from, false
	}

	w.Header().Del("WWW-Authenticate")
	return sender{User: s.secretUser(), secret: true}, true
}

// secretUser returns the user of a request with the server's secret. Its logins are recorded if the server has users.
func (s *Server) secretUser() access.User {
	if s.Accounts != nil {
		return s.Accounts.SecretUser()
	}
	return access.User{Name: access.Secret}
}

const (
	basicChallenge = `Basic realm="qserver", charset="UTF-8"`

	// pageChallenge is sent to the dashboard's scripts, which then show the login page. basicChallenge would make the
	// browser open its own password prompt.
	pageChallenge = `Cookie realm="qserver"`
)

// writeUnauthorized responds with 401. If the server has accounts, it adds the challenge that suits the client.
func (s *Server) writeUnauthorized(w http.ResponseWriter, r *http.Request, why string) {
	if s.Accounts != nil {
		challenge := basicChallenge
		fromPageScript := fromBrowser(r) && !strings.Contains(r.Header.Get("Accept"), "text/html")
		if fromPageScript {
			challenge = pageChallenge
		}
		w.Header().Set("WWW-Authenticate", challenge)
	}

	writeError(w, r, http.StatusUnauthorized, why)
}

// userRenewer returns a function that looks up a user's current permissions, or nil if the server has no accounts.
func (s *Server) userRenewer() func(access.User) (access.User, bool) {
	if s.Accounts == nil {
		return nil
	}

	return func(user access.User) (access.User, bool) {
		if !user.Account() {
			return user, true // anonymous, or authenticated with the server's secret
		}
		return s.Accounts.Renew(user)
	}
}

// checkPermission reports whether the sender has the endpoint's permission for all queues. If not, it has already
// responded with 403.
func (s *Server) checkPermission(w http.ResponseWriter, r *http.Request, from sender, route endpoint) bool {
	needed := route.Permission
	if needed == 0 || from.Permissions.MayAll(needed, "" /* the prefix of every queue */) {
		return true
	}

	why := "user " + from.Name + " has no right to " + needed.String() + " all queues, only: " + from.Permissions.String()
	if route.Audit != "" {
		s.audit().Denied(route.Audit, from.Name, r, why)
	}

	refusal := apitypes.Refusal(apitypes.CodeForbidden, why)
	refusal.Permission = needed.String()
	writeErrorBody(w, r, http.StatusForbidden, refusal)
	return false
}
