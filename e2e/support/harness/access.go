package harness

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"testing"
)

// Connect opens a connection to the memcached port, which is closed at the end of the test. On a node of a
// [Production], it uses TLS and authenticates.
func (p *Process) Connect(t testing.TB) *Conn {
	t.Helper()
	return p.logIn(MustDial(t, p.Addr))
}

// logIn starts TLS and authenticates, if the server requires that.
func (p *Process) logIn(conn *Conn) *Conn {
	conn.t.Helper()
	if p.Production == nil {
		return conn
	}

	if !p.Production.plainMemcached {
		conn.Conn = tls.Client(conn.Conn, p.Production.TLS)
		conn.R.Reset(conn.Conn)
	}

	// A memcached client logs in with a set whose body is "USER PASSWORD".
	login := Operator + " " + p.Production.Password(Operator)
	conn.Do(fmt.Sprintf("set login 0 0 %d\r\n%s\r\n", len(login), login), "STORED")
	return conn
}

// URL returns the URL of a path on the HTTP port.
func (p *Process) URL(path string) string {
	if p.Production == nil {
		return "http://" + p.HTTP + path
	}
	return "https://" + p.HTTP + path
}

// HTTPClient returns a new client for the HTTP port. It keeps no connection open, so it works across restarts. On a
// node of a [Production], it authenticates the requests that have no Authorization header.
func (p *Process) HTTPClient() *http.Client {
	return p.httpClient(nil)
}

// httpClient returns a new client for the HTTP port, as HTTPClient describes. If dial is not nil, it opens the
// connections.
func (p *Process) httpClient(dial func(address string) (net.Conn, error)) *http.Client {
	transport := &http.Transport{DisableKeepAlives: true}
	if dial != nil {
		transport.DialContext = func(_ context.Context, _, address string) (net.Conn, error) { return dial(address) }
	}

	if p.Production == nil {
		return &http.Client{Transport: transport}
	}

	transport.TLSClientConfig = p.Production.TLS
	authenticated := operatorTransport{next: transport, password: p.Production.Password(Operator)}
	return &http.Client{Transport: authenticated}
}

type operatorTransport struct {
	next     http.RoundTripper
	password string
}

// RoundTrip sends the request as [Operator], unless it already has credentials.
func (o operatorTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.Header.Get("Authorization") == "" {
		r = r.Clone(r.Context()) // a RoundTripper must not modify its caller's request
		r.SetBasicAuth(Operator, o.password)
	}
	return o.next.RoundTrip(r)
}

// Env returns the variables that direct subcommands to this server.
func (p *Process) Env() []string {
	env := []string{"QSERVER_ADMIN=" + p.HTTP}
	if p.Production == nil {
		return env
	}
	return append(env, "QSERVER_ADMIN_CA="+p.Production.CA, "QSERVER_TOKEN="+p.Production.Password(Operator))
}

// Command returns a subcommand that calls this server.
func (p *Process) Command(args ...string) Command {
	return Command{Args: args, Env: p.Env()}
}

// Run runs a subcommand against this server, and returns its standard output. See [Command.Run] for the error.
func (p *Process) Run(t testing.TB, args ...string) (string, error) {
	t.Helper()
	return p.Command(args...).Run(t)
}

// MustRun runs a subcommand against this server, and returns its standard output. An error fails the test.
func (p *Process) MustRun(t testing.TB, args ...string) string {
	t.Helper()
	return p.Command(args...).MustRun(t)
}

// PipeTo runs a subcommand against this server with the given standard input, and returns its standard output. An error
// fails the test.
func (p *Process) PipeTo(t testing.TB, stdin string, args ...string) string {
	t.Helper()
	return Command{Args: args, Env: p.Env(), Stdin: stdin}.MustRun(t)
}
