package qserver

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/url"
	"os"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"time"
)

// config is a parsed URL.
type config struct {
	hosts          []string // host:port, or the path of a Unix socket
	user, password string
	secure         bool
	ca, cert, key  string
	timeout, retry time.Duration
	prefix         string // of every queue name

	fromEnvironment bool // the URL is QSERVER_URL, or the default

	resolver     *net.Resolver // nil, except in tests
	quickTimeout time.Duration // quickDialTimeout, except in tests
}

// parseURL parses a URL such as "qserver://user:password@host1,host2:11211?timeout=5", or the path of a Unix socket. It
// does not use url.Parse, which cannot parse a list of hosts. Its errors quote only option names, because any other
// part of a malformed URL can be the password.
func parseURL(raw string) (*config, error) {
	parsed := &config{timeout: 10 * time.Second, retry: 15 * time.Second, quickTimeout: quickDialTimeout}

	raw = strings.TrimSpace(raw) // a secret from a file often ends in a line break
	if strings.HasPrefix(raw, `"`) || strings.HasPrefix(raw, "'") {
		return nil, errors.New("expected no quotes around it")
	}
	if strings.HasPrefix(raw, "/") { // a Unix socket
		parsed.hosts = []string{raw}
		return parsed, nil
	}

	rest, secure, err := cutScheme(raw)
	if err != nil {
		return nil, err
	}
	parsed.secure = secure

	authority, query, err := splitAuthorityAndQuery(rest)
	if err != nil {
		return nil, err
	}
	if err := parsed.parseAuthority(authority); err != nil {
		return nil, err
	}
	if err := parsed.parseQuery(query); err != nil {
		return nil, err
	}
	return parsed, nil
}

// cutScheme removes a URL's scheme, which is optional, and reports whether it asks for TLS.
func cutScheme(raw string) (rest string, secure bool, err error) {
	scheme, rest, ok := strings.Cut(raw, "://")
	if !ok {
		return raw, false, nil
	}

	if scheme != "qserver" && scheme != "qservers" {
		return "", false, errors.New("the scheme must be qserver or qservers")
	}
	return rest, scheme == "qservers", nil
}

// splitAuthorityAndQuery validates and splits authority[/][?query].
func splitAuthorityAndQuery(raw string) (authority, query string, err error) {
	if err := checkEscaping(raw); err != nil {
		return "", "", err
	}

	location, query, _ := strings.Cut(raw, "?")
	authority, path, _ := strings.Cut(location, "/")
	if path != "" {
		return "", "", errors.New("a path such as /0 is not allowed")
	}
	return authority, query, nil
}

// checkEscaping finds characters that should have been percent-encoded in raw, a URL without its scheme.
func checkEscaping(raw string) error {
	if _, err := url.PathUnescape(raw); err != nil {
		return errors.New("malformed percent-encoding; write % as %25")
	}

	authorityEnd := strings.IndexAny(raw, "/?")
	if authorityEnd < 0 {
		return nil
	}

	// An @ after the first / or ? suggests that this character is part of the password, unless the options start there.
	rest := raw[authorityEnd:]
	if strings.Contains(rest, "@") && !queryStart.MatchString(rest) {
		return errors.New("percent-encode any / or ? in the password, as %2F or %3F")
	}
	return nil
}

// parseAuthority parses [user:password@]host[:port][,host[:port]…].
func (c *config) parseAuthority(authority string) error {
	hosts := authority
	if at := strings.LastIndexByte(hosts, '@'); at >= 0 {
		user, password, _ := strings.Cut(hosts[:at], ":")
		if user == "" || password == "" {
			return errors.New("credentials must be user:password")
		}
		c.user = unescape(user)
		c.password = unescape(password)
		hosts = hosts[at+1:]
	}

	for host := range strings.SplitSeq(strings.TrimSuffix(strings.TrimSpace(hosts), ","), ",") {
		if err := c.addHost(unescape(strings.TrimSpace(host))); err != nil {
			return err
		}
	}
	return nil
}

// parseQuery parses option=value[&option=value…].
func (c *config) parseQuery(query string) error {
	for option := range strings.SplitSeq(query, "&") {
		if option == "" {
			continue
		}

		name, value, _ := strings.Cut(option, "=")
		if err := c.setOption(name, unescape(value)); err != nil {
			return err
		}
	}
	return nil
}

var queryStart = regexp.MustCompile(`^/?\?(ca|cert|key|timeout|retry|prefix)=`)

// unescape decodes part of a URL whose percent-encoding has been validated.
func unescape(text string) string {
	text, _ = url.PathUnescape(text)
	return text
}

var hostPattern = regexp.MustCompile(`^(?:\[([^\[\]\s]+)\]|([\w.-]+))(?::(\d+))?$`)

// isSocket reports whether host is the path of a Unix socket.
func isSocket(host string) bool { return strings.Contains(host, "/") }

// addHost validates a host of the URL, and appends it to c.hosts. A TCP host without a port gets the default, 11211.
func (c *config) addHost(host string) error {
	if isSocket(host) {
		c.hosts = append(c.hosts, host)
		return nil
	}

	match := hostPattern.FindStringSubmatch(host)
	if match == nil {
		return errors.New("each host must be name[:port] or [IPv6][:port]")
	}
	name := match[1] + match[2] // an IPv6 address or a name; the other is empty
	port := match[3]

	if port == "" {
		port = "11211"
	}
	if number, err := strconv.ParseUint(port, 10, 16); err != nil || number == 0 {
		return errors.New("a port must be 1 to 65535")
	}

	c.hosts = append(c.hosts, net.JoinHostPort(name, port))
	return nil
}

var prefixPattern = sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(`^[A-Za-z0-9._:-]{1,100}$`) })

// setOption validates and applies one option of the URL's query, such as timeout=5.
func (c *config) setOption(name, value string) error {
	switch name {
	case "prefix":
		return c.setPrefix(value)
	case "ca":
		return c.setTLSFile(&c.ca, name, value)
	case "cert":
		return c.setTLSFile(&c.cert, name, value)
	case "key":
		return c.setTLSFile(&c.key, name, value)
	case "timeout":
		return c.setSeconds(&c.timeout, name, value)
	case "retry":
		return c.setSeconds(&c.retry, name, value)
	}
	return fmt.Errorf("unknown option %s; use ca, cert, key, timeout, retry or prefix", name)
}

// setPrefix validates and sets the text that precedes every queue name on the server.
func (c *config) setPrefix(value string) error {
	if !prefixPattern().MatchString(value) {
		return errors.New("bad prefix: expected 1 to 100 ASCII letters, digits or the characters . : _ -")
	}
	c.prefix = value
	return nil
}

// setTLSFile stores value, the path in the URL option name, in *file, and turns TLS on.
func (c *config) setTLSFile(file *string, name, value string) error {
	if value == "" {
		return fmt.Errorf("%s must name a file", name)
	}

	*file = value
	c.secure = true
	return nil
}

// setSeconds parses value, the number of seconds in the URL option name, into *duration.
func (c *config) setSeconds(duration *time.Duration, name, value string) error {
	seconds, err := strconv.ParseFloat(value, 64)
	*duration = time.Duration(seconds * float64(time.Second))

	const maxSeconds = 1e9                             // fits a Duration
	inRange := seconds >= 0 && seconds <= maxSeconds   // false for NaN
	zeroTimeout := name == "timeout" && *duration == 0 // only retry may be 0
	if err != nil || !inRange || zeroTimeout {
		return fmt.Errorf("%s must be a positive number of seconds", name)
	}
	return nil
}

// loadTLS reads the certificate files. Each connection does so, and therefore uses renewed certificates.
func (c *config) loadTLS() (*tls.Config, error) {
	tlsConfig := new(tls.Config)
	if c.ca != "" {
		pem, err := os.ReadFile(c.ca)
		if err != nil {
			return nil, fmt.Errorf("CA certificate: %w", err)
		}

		tlsConfig.RootCAs = x509.NewCertPool()
		if !tlsConfig.RootCAs.AppendCertsFromPEM(pem) {
			return nil, fmt.Errorf("%s contains no PEM certificate", c.ca)
		}
	}

	if c.cert != "" || c.key != "" {
		keyFile := cmp.Or(c.key, c.cert) // the certificate's file may also contain the key
		pair, err := tls.LoadX509KeyPair(c.cert, keyFile)
		if err != nil {
			return nil, fmt.Errorf("client certificate: %w", err)
		}
		tlsConfig.Certificates = []tls.Certificate{pair}
	}

	return tlsConfig, nil
}
