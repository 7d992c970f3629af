package admin

import (
	"net"
	"net/http"
	"net/netip"
	"strings"

	"qserver/admin/kyoto"
	"qserver/admin/routes"
	"qserver/internal/apitypes"
	"qserver/internal/httpjson"
)

// guard refuses requests with an unknown Host header, and cross-origin writes. It also adds security headers to every
// response.
func (s *Server) guard(next http.Handler) http.Handler {
	crossOrigin := http.NewCrossOriginProtection()
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		header := w.Header()
		header.Set("Cache-Control", "no-store")
		header.Set("Content-Security-Policy", "default-src 'none'; frame-ancestors 'none'")
		header.Set("Cross-Origin-Resource-Policy", "same-origin")
		header.Set("Referrer-Policy", "no-referrer")
		header.Set("X-Content-Type-Options", "nosniff")
		header.Set("X-Frame-Options", "DENY")

		allowed := allowedHost(r.Host, s.hosts)
		if !allowed && s.AllowHost != nil && r.TLS != nil {
			allowed = s.AllowHost(hostName(r.Host))
		}
		if !allowed {
			writeError(w, r, http.StatusMisdirectedRequest,
				"this server does not accept the host name in the request: add it to -admin-hosts")
			return
		}

		if err := crossOrigin.Check(r); err != nil {
			writeError(w, r, http.StatusForbidden, err.Error())
			return
		}

		next.ServeHTTP(w, r)
	})
}

// writeError responds with an error whose code and outcome follow from status. See apitypes.NewError.
func writeError(w http.ResponseWriter, r *http.Request, status int, message string) {
	writeErrorBody(w, r, status, apitypes.NewError(status, message))
}

// refuse responds with an error which promises that the request has changed nothing.
func refuse(w http.ResponseWriter, r *http.Request, status int, code, message string) {
	writeErrorBody(w, r, status, apitypes.Refusal(code, message))
}

// writeErrorBody writes an error response: a TSV record for Kyoto Tycoon's paths, and JSON for all others.
func writeErrorBody(w http.ResponseWriter, r *http.Request, status int, body apitypes.Error) {
	if strings.HasPrefix(r.URL.Path, routes.RPCPrefix) {
		kyoto.Refuse(w, status, body.Error)
		return
	}
	httpjson.Write(w, status, body)
}

// allowedHost reports whether a Host header names loopback or one of hosts, with any port. An empty name is allowed:
// browsers never send one, but ktremotemgr does, and HTTP/1.0 has no such header.
func allowedHost(header string, hosts map[string]bool) bool {
	name := hostName(header)
	if name == "" || name == "localhost" || hosts[name] {
		return true
	}

	addr, err := netip.ParseAddr(name)
	return err == nil && addr.Unmap().IsLoopback()
}

// hostName returns the name in a Host header in lower case, without its port, brackets or trailing dot.
func hostName(header string) string {
	name := header
	if host, _, err := net.SplitHostPort(header); err == nil {
		name = host
	} else if inner, ok := strings.CutPrefix(name, "["); ok {
		name = strings.TrimSuffix(inner, "]") // an IPv6 address without a port, such as [::1]
	}

	name = strings.TrimSuffix(name, ".")
	return strings.ToLower(name)
}

// hostSet normalizes host names with hostName, and returns the nonempty ones as a set.
func hostSet(names []string) map[string]bool {
	set := make(map[string]bool, len(names))
	for _, name := range names {
		name = hostName(name)
		if name != "" {
			set[name] = true
		}
	}
	return set
}

// fromBrowser reports whether a web browser has sent the request. A web page can suppress Origin, Referer and, on plain
// HTTP, Sec-Fetch, but not the user agent.
func fromBrowser(r *http.Request) bool {
	if r.Header.Get("Origin") != "" || r.Header.Get("Referer") != "" {
		return true
	}

	for key := range r.Header {
		if strings.HasPrefix(key, "Sec-Fetch-") {
			return true
		}
	}

	return strings.Contains(r.Header.Get("User-Agent"), "Mozilla/")
}
