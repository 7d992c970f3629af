//go:build e2e

package clients

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"qserver/internal/testsupport/harness"
	"qserver/internal/testsupport/testmode"
)

// TestHAProxy runs the configuration of docs/haproxy.md in front of the production set-up.
func TestHAProxy(t *testing.T) {
	t.Parallel()
	program := testmode.NeedProgram(t, "haproxy")
	production := harness.StartProduction(t)
	address := harness.FreeAddress(t)
	haproxy := harness.Spawn(t, exec.Command(program, "-db", "-f", writeHAProxyConfig(t, production, address)))

	// HAProxy takes a server for healthy until its first check. If that times out, a single success does not bring it back.
	for i := range production.Nodes {
		passed := regexp.MustCompile(fmt.Sprintf("qserver/q%d succeeded.* UP", i+1))
		harness.Await(t, passed.String(), func() error {
			if out := haproxy.Output(); !passed.MatchString(out) {
				return fmt.Errorf("HAProxy printed:\n%s", out)
			}
			return nil
		})
	}

	front := &harness.Process{T: t, Addr: address, Production: production}
	for range production.Nodes {
		front.Connect(t).Do("set mail 0 0 1\r\na\r\n", "STORED")
	}
}

// writeHAProxyConfig writes the manual's configuration with the test's addresses, and returns its path.
func writeHAProxyConfig(t *testing.T, production *harness.Production, address string) string {
	config := "global\n    maxconn 100\ndefaults\n    option log-health-checks\n"
	for _, block := range harness.CodeBlocks(t, "../../docs/haproxy.md") {
		if block.Language == "haproxy" {
			config += block.Text
		}
	}

	replace := func(old, replacement string) {
		if !strings.Contains(config, old) {
			t.Fatalf("the configuration lacks %q:\n%s", old, config)
		}
		config = strings.Replace(config, old, replacement, 1)
	}
	replace("127.0.0.1:11211", address)
	replace("/etc/qserver/ca.pem", production.CA)
	for i, node := range production.Nodes {
		replace(fmt.Sprintf("10.0.0.%d:11211 check port 1978", i+1), node.Addr+" check port "+node.HTTPPort())
	}

	path := filepath.Join(t.TempDir(), "haproxy.cfg")
	if err := os.WriteFile(path, []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}
