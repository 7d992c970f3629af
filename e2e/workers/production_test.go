//go:build e2e

package workers

import (
	"net/url"
	"os"
	"regexp"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
)

// serveProduction starts the cluster that qserver init sets up. A follower becomes the trial's server.
func (c *trial) serveProduction(args ...string) {
	c.Helper()
	c.server = harness.StartProduction(c.T, args...).Follower()
}

// clientURL returns the URL of one server. For a node of the production set-up, it has the node's DNS name.
func clientURL(t testing.TB, s *harness.Process) string {
	t.Helper()
	if s.Production == nil {
		return patientURL(s.Addr)
	}
	return appURL(t, s.Production, "localhost:"+s.Port())
}

// clusterURL returns a URL with the IP addresses of all nodes. The followers come first, so a client starts with one.
func clusterURL(t testing.TB, prod *harness.Production) string {
	t.Helper()
	var addresses []string
	for _, node := range append(prod.Followers(), prod.Leader()) {
		addresses = append(addresses, node.Addr)
	}
	return appURL(t, prod, addresses...)
}

// appURL returns the QSERVER_URL that qserver init wrote, with these addresses, the test's path of the CA, and the
// timeouts of patientURL.
func appURL(t testing.TB, prod *harness.Production, addresses ...string) string {
	t.Helper()
	env, err := os.ReadFile(prod.File("app.env"))
	if err != nil {
		t.Fatal(err)
	}
	match := regexp.MustCompile(`(?m)^QSERVER_URL=(.*)`).FindSubmatch(env)
	if match == nil {
		t.Fatalf("app.env is %q, want a line with QSERVER_URL", env)
	}
	u, err := url.Parse(string(match[1]))
	if err != nil {
		t.Fatal(err)
	}

	u.Host = strings.Join(addresses, ",")
	u.RawQuery = strings.Replace(u.RawQuery, "/etc/qserver/ca.pem", prod.CA, 1) + "&" + patientOptions
	return u.String()
}

// Since Python 3.13, the default context enforces RFC 5280. The package has its own context, so no scenario shows this.
func TestStrictPythonAcceptsIssuedCertificate(t *testing.T) {
	t.Parallel()
	prod := harness.NewProduction(t)
	node := prod.Nodes[0] // a handshake needs no leader
	node.Start()

	const script = `import socket, ssl, sys
context = ssl.create_default_context(cafile=sys.argv[1])
assert context.verify_flags & ssl.VERIFY_X509_STRICT, f"Python {sys.version} is not strict"
for port in sys.argv[2:]:
    for name in "q1.localhost", "127.0.0.1":
        print("verifying", name, "on port", port)
        context.wrap_socket(socket.create_connection(("127.0.0.1", port)), server_hostname=name).close()`
	runUnittest(t, pythonCommand(t, harness.Stable, "", "-c", script, prod.CA, node.Port(), node.HTTPPort()))
}
