package admin

import (
	"context"
	"net/http"
)

// sessionExpired is the error for a request whose session has ended.
const sessionExpired = "this session has expired: log in again"

// logoutWriter writes the response to a forwarded read. A logout cancels the session's requests, which the proxy
// reports as a failure of the leader. logoutWriter replaces that response.
type logoutWriter struct {
	http.ResponseWriter
	sessionCtx        context.Context
	writeUnauthorized func() // writes the replacement
	replaced          bool
}

// reportingLogout returns a writer that responds with 401 if the session ends before the leader has responded.
func (s *Server) reportingLogout(session context.Context, w http.ResponseWriter, r *http.Request) http.ResponseWriter {
	refuse := func() { s.writeUnauthorized(w, r, sessionExpired) }
	return &logoutWriter{ResponseWriter: w, sessionCtx: session, writeUnauthorized: refuse}
}

// WriteHeader sends the status, but replaces a 502 with a 401 if the session has ended. A logout cancels the forwarded
// request, which the proxy mistakes for a failure of the leader.
func (w *logoutWriter) WriteHeader(status int) {
	if status == http.StatusBadGateway && w.sessionCtx.Err() != nil {
		w.replaced = true
		w.writeUnauthorized()
		return
	}

	w.ResponseWriter.WriteHeader(status)
}

// Write sends data, or discards it if WriteHeader has replaced the response with a 401.
func (w *logoutWriter) Write(data []byte) (int, error) {
	if w.replaced {
		return len(data), nil
	}
	return w.ResponseWriter.Write(data)
}

// Unwrap lets an http.ResponseController find the connection.
func (w *logoutWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }
