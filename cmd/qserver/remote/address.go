package remote

import (
	"cmp"
	"errors"
	"net"
	"net/url"
	"regexp"
	"strings"

	"qserver/cmd/qserver/config"
	"qserver/internal/value"
)

const defaultHTTPPort = "1978"

// endpoint is the location of a node's HTTP port.
type endpoint struct {
	address string // host:port
	prefix  string // sub-path at a reverse proxy
	tls     bool
}

// hostInQuery matches a URL whose query or fragment has a comma before what may be a host. A number is not one.
var hostInQuery = regexp.MustCompile(`[?#].*,\d*[^\d,=&][^,=&]*(,|$)`)

// setAdmin parses the value of -admin: host:port or a URL, or several separated by commas.
func (r *Server) setAdmin(text string) error {
	var endpoints []endpoint
	for _, item := range splitList(text) {
		parsed, err := parseEndpoint(item)
		if err != nil {
			return err
		}

		// All nodes get the same password, which must not lose its encryption because one of them is down.
		if len(endpoints) > 0 && parsed.tls != endpoints[0].tls {
			return errors.New("expected https:// for all addresses of the list, or for none")
		}
		endpoints = append(endpoints, parsed)

		if hostInQuery.MatchString(item) {
			r.warn("the text after ? or # in the URL of %s is ignored, including any host after a comma; "+
				"to list nodes, remove that part", parsed.address)
		}
	}

	r.list = &nodeList{endpoints: endpoints}
	r.Admin = endpoints[0].address
	return nil
}

// splitList splits a list of addresses at its commas. A host without a scheme gets that of the URL before it, so
// "https://q1,q2" is two URLs. In a list without URLs, a host without a port gets the default one.
func splitList(text string) (items []string) {
	if !strings.Contains(text, ",") {
		return []string{strings.TrimSpace(text)}
	}

	var previous string
	for _, item := range value.SplitList(text) {
		scheme, location, followsURL := strings.Cut(previous, "://")
		insidePath := strings.Contains(location, "/") && !strings.HasSuffix(location, "/")
		insideURL := insidePath || strings.ContainsAny(location, "?#")

		switch {
		case item == "" || strings.Contains(item, "://"):
		case insideURL: // the comma is part of the previous URL
			item = previous + "," + item
			items = items[:len(items)-1]
		case followsURL:
			item = scheme + "://" + item
		case !strings.Contains(item, ":") || strings.HasSuffix(item, "]"):
			item += ":" + defaultHTTPPort
		}

		items = append(items, item)
		previous = item
	}
	return items
}

// parseEndpoint parses host:port or a URL.
func parseEndpoint(text string) (parsed endpoint, err error) {
	if strings.Contains(text, "://") {
		return parseURL(text)
	}

	setHostPort := config.Address(&parsed.address)
	if err := setHostPort(text); err != nil {
		return parsed, errors.New("expected host:port or a URL")
	}
	return parsed, nil
}

var errNotURL = errors.New("expected an address such as https://10.0.0.5:1978 or https://example.com/qserver")

// parseURL parses the URL of a server, or of its sub-path at a reverse proxy. Errors do not quote it: it may contain a
// password.
func parseURL(text string) (endpoint, error) {
	parsed, err := url.Parse(text)
	isHTTP := err == nil && (parsed.Scheme == "http" || parsed.Scheme == "https")
	if !isHTTP || parsed.User != nil || parsed.Host == "" {
		return endpoint{}, errNotURL
	}

	result := endpoint{tls: parsed.Scheme == "https", prefix: strings.TrimRight(parsed.EscapedPath(), "/")}

	// A URL with a path leads to a proxy, on the scheme's usual port. One without leads to qserver's own port.
	defaultPort := "80"
	switch {
	case result.prefix == "":
		defaultPort = defaultHTTPPort
	case result.tls:
		defaultPort = "443"
	}

	setHostPort := config.Address(&result.address)
	port := cmp.Or(parsed.Port(), defaultPort)
	err = setHostPort(net.JoinHostPort(parsed.Hostname(), port))
	return result, err
}
