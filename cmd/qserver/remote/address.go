package remote

import (
	"cmp"
	"errors"
	"net"
	"net/url"
	"strings"

	"qserver/cmd/qserver/config"
)

// setAdmin parses the value of -admin: host:port or a URL.
func (r *Server) setAdmin(text string) error {
	if strings.Contains(text, "://") {
		return r.setURL(text)
	}

	setHostPort := config.Address(&r.Admin)
	if err := setHostPort(text); err != nil {
		return errors.New("expected host:port or a URL")
	}

	r.tls = false
	r.prefix = ""
	r.addressParsed = true
	return nil
}

// setURL parses the URL of a server, or of its sub-path at a reverse proxy. Errors do not quote it: it may contain a
// password.
func (r *Server) setURL(text string) error {
	parsed, err := url.Parse(text)
	isHTTP := err == nil && (parsed.Scheme == "http" || parsed.Scheme == "https")
	if !isHTTP || parsed.User != nil || parsed.Host == "" {
		return errors.New("expected an address such as https://10.0.0.5:1978 or https://example.com/qserver")
	}

	r.tls = parsed.Scheme == "https"
	r.prefix = strings.TrimRight(parsed.EscapedPath(), "/")
	r.addressParsed = true

	// A URL with a path leads to a proxy, on the scheme's usual port. One without leads to qserver's own port.
	defaultPort := "80"
	switch {
	case r.prefix == "":
		defaultPort = "1978"
	case r.tls:
		defaultPort = "443"
	}

	setHostPort := config.Address(&r.Admin)
	port := cmp.Or(parsed.Port(), defaultPort)
	return setHostPort(net.JoinHostPort(parsed.Hostname(), port))
}
