package admin

import (
	"net/http"
	"net/http/pprof"
	"strings"

	"qserver/internal/apitypes"
)

const pprofPrefix = "/debug/pprof/"

// servePprof serves Go's profiling endpoints under /debug/pprof/. Profiles cost CPU time and reveal internal state, so
// the caller must check Server.Pprof. cmdline is omitted, because flags may contain secrets.
func (s *Server) servePprof(w http.ResponseWriter, r *http.Request) {
	handler := pprof.Index
	switch strings.TrimPrefix(r.URL.Path, pprofPrefix) {
	case "cmdline":
		refuse(w, r, http.StatusNotFound, apitypes.CodeUnsupported, "no such endpoint")
		return
	case "profile":
		handler = pprof.Profile
	case "trace":
		handler = pprof.Trace
	case "symbol":
		handler = pprof.Symbol
	}

	handler(w, r)
}
