package remote

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/base64"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"

	"qserver/cmd/qserver/cli"
	"qserver/internal/apitypes"
	"qserver/replication"
)

const defaultMemcachedPort = "11211"

// Application is a parsed QSERVER_URL. A command follows it to reach the queues of that URL's workers.
type Application struct {
	Hosts          []string // the memcached ports: host:port, or the path of a Unix socket
	User, Password string
	TLS            *tls.Config // nil without TLS
	Prefix         string

	// HistoryID asks the memcached port for the ID of its history, which is "" if it reports none.
	HistoryID func(context.Context) (string, error)

	historyID *string  // nil until the memcached port has responded
	verified  []string // the addresses that have passed verify
}

// NewQueueServer is NewServer for a command that works on queues. Call FollowURL once its flags are parsed.
func NewQueueServer(flags *cli.Flags, environ []string) *Server {
	server := newServer(flags, environ)
	server.url = cli.Getenv(environ, "QSERVER_URL")
	server.addAdminFlag("QSERVER_ADMIN, the hosts of QSERVER_URL")
	server.addCredentialFlags(environ)
	return server
}

// FollowURL makes r use the hosts, TLS settings, login and prefix of QSERVER_URL, unless a flag or QSERVER_ADMIN names a
// server. As in the client packages, a QSERVER_ADMIN such as ":2978" names only the HTTP port of the URL's hosts.
//
// The caller supplies parse, because the client package's tests import the server, and with it this package.
func (r *Server) FollowURL(parse func(url string) (*Application, error)) error {
	if r.url == "" || r.flags.Given("admin") || r.flags.Given("server") {
		return nil
	}

	app, err := parse(r.url)
	if _, onlyPort := portOfURLHosts(r.adminVariable); r.adminVariable != "" && !onlyPort {
		if err == nil {
			r.ignoredPrefix = app.Prefix
		}
		return nil
	}
	if err != nil {
		return cli.UsageError("QSERVER_URL: %w", err)
	}

	r.app = app
	return nil
}

// UsesURLLogin reports whether r follows QSERVER_URL, and has no credentials that only the HTTP port would accept.
func (r *Server) UsesURLLogin() bool { return r.app != nil && r.login == "" && r.secretFile == "" }

// portOfURLHosts parses a QSERVER_ADMIN whose host is empty or a wildcard, as in ":2978" and "https://0.0.0.0:2978".
func portOfURLHosts(admin string) (parsed endpoint, ok bool) {
	parsed, err := parseEndpoint(strings.TrimSpace(admin))
	return parsed, err == nil && Reachable(parsed.address) != parsed.address
}

// useApplicationHosts sets r's addresses to the HTTP ports of the hosts in QSERVER_URL.
func (r *Server) useApplicationHosts() error {
	template, portGiven := portOfURLHosts(r.adminVariable)
	_, httpPort, _ := net.SplitHostPort(template.address)
	if !strings.Contains(r.adminVariable, "://") {
		template.tls = r.app.TLS != nil
	}

	var endpoints []endpoint
	for _, address := range r.app.Hosts {
		host, port, _ := net.SplitHostPort(address)
		if isSocket := strings.Contains(address, "/"); isSocket {
			host, port = "127.0.0.1", ""
		}

		// Beside another memcached port, the default HTTP port probably belongs to another server.
		if !portGiven && port != defaultMemcachedPort {
			return cli.UsageError("this command uses the HTTP port, which is unknown for %s in QSERVER_URL: "+
				"set QSERVER_ADMIN to that port alone, as in QSERVER_ADMIN=:2978", address)
		}

		template.address = net.JoinHostPort(host, cmp.Or(httpPort, defaultHTTPPort))
		if !slices.Contains(endpoints, template) {
			endpoints = append(endpoints, template)
		}
	}

	r.list = &nodeList{endpoints: endpoints}
	r.Admin = endpoints[0].address
	return nil
}

// authorization returns the URL's login as the value of the header Authorization, or "" if it has none.
func (a *Application) authorization() string {
	if a.User == "" {
		return ""
	}
	return "Basic " + base64.StdEncoding.EncodeToString([]byte(a.User+":"+a.Password))
}

// withCertificates returns config with the URL's client certificate and, unless config has CAs, with the URL's. config
// is nil without TLS.
func (a *Application) withCertificates(config *tls.Config) *tls.Config {
	if config != nil && a.TLS != nil {
		config.RootCAs = cmp.Or(config.RootCAs, a.TLS.RootCAs)
		config.Certificates = a.TLS.Certificates
	}
	return config
}

// verify fails if node is not the HTTP port of the URL's servers, as when two servers share a host. A node passes if
// either port reports no history, or if it accepts the login of a user who may not read the history.
func (a *Application) verify(ctx context.Context, node replication.Client) error {
	if slices.Contains(a.verified, node.Address) {
		return nil
	}

	var status PeerStatus
	err := Ask(ctx, node, http.MethodGet, replication.StatusPath, nil, &status)
	if err != nil && !RefusedAs(err, apitypes.CodeForbidden) {
		return fmt.Errorf("%w; this command uses the HTTP port of QSERVER_URL's hosts (docs/connecting.md#http-port)", err)
	}

	if status.History != "" {
		expected, err := a.history(ctx)
		if err != nil {
			return cli.WithCode(cli.ExitUnavailable, fmt.Errorf("QSERVER_URL: %w", err))
		}
		if expected != "" && expected != status.History {
			text := fmt.Sprintf("%s belongs to another server than QSERVER_URL's %s: "+
				"set QSERVER_ADMIN to the HTTP port of that one, as in QSERVER_ADMIN=:2978",
				node.Address, strings.Join(a.Hosts, ","))
			return newRefusedError(http.StatusMisdirectedRequest, apitypes.Refusal(apitypes.CodeWrongServer, text))
		}
	}

	a.verified = append(a.verified, node.Address)
	return nil
}

// history returns the history ID of the URL's servers. It asks their memcached port until that has responded once.
func (a *Application) history(ctx context.Context) (string, error) {
	if a.historyID == nil {
		id, err := a.HistoryID(ctx)
		if err != nil {
			return "", err
		}
		a.historyID = &id
	}
	return *a.historyID, nil
}

// Verify returns an error unless the HTTP port of QSERVER_URL's servers is usable. Call it only if r follows that URL.
func (r *Server) Verify(ctx context.Context) error {
	const read = true
	return r.tryNodes(ctx, read, func(node replication.Client) error { return r.app.verify(ctx, node) })
}
