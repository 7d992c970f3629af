package admin

import (
	"fmt"
	"net/http"

	"qserver/admin/routes"
)

// maxAnonymousURL limits the bytes in the URL of a request without a login. Pages and errors repeat parts of their URL,
// some of them many times, and a client that reads slowly keeps its response in the server's memory.
const maxAnonymousURL = 4 << 10

// checkURLLength reports whether the request's URL is short enough for its sender. If not, it has already responded.
//
// The limit applies to every request for a public route, whose sender is never identified. On other routes, it spares
// a local client that has full access without a login, and the programs that -insecure has admitted to the API.
func (s *Server) checkURLLength(w http.ResponseWriter, r *http.Request, route endpoint, from sender) bool {
	pathLength := len(r.URL.EscapedPath())
	if len(r.Host)+pathLength+len(r.URL.RawQuery) <= maxAnonymousURL {
		return true
	}

	loggedIn := from.Name != "" || from.secret
	trusted := loggedIn || route.Handler == routes.API || !s.mustLogin(r, routes.Mutates)
	if trusted && !route.Has(routes.Public) {
		return true
	}

	status := http.StatusRequestURITooLong
	if pathLength > maxAnonymousURL { // nothing has such a long name
		status = http.StatusNotFound
	}
	writeError(w, r, status, fmt.Sprintf("the URL is too long: shorten it to %d bytes", maxAnonymousURL))
	return false
}
