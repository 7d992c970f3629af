package api

import (
	"net/url"
	"path"
	"strings"
)

// proxyPrefix returns the path under which a reverse proxy serves this server, or "". The result is an escaped absolute
// path without a trailing slash, so a URL that starts with it stays on the same host.
func (r *request) proxyPrefix() string {
	prefix, err := url.PathUnescape(r.Header.Get("X-Forwarded-Prefix"))
	if err != nil || !strings.HasPrefix(prefix, "/") {
		return ""
	}

	cleaned := url.URL{Path: path.Clean(prefix)}
	return strings.TrimSuffix(cleaned.EscapedPath(), "/")
}
