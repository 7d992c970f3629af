//go:build e2e

package clients

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

// TestNodeClients runs testContract with the clients for Node.
func TestNodeClients(t *testing.T) {
	t.Parallel()
	program := harness.Binary(t)
	for _, c := range []clientCase{
		{name: "memcached", command: []string{"memcached"}, noBulk: true, noLarge: true},
		{name: "memcached namespace", command: []string{"memcached", "namespace"}, prefix: "app:", noBulk: true, noLarge: true},
		{name: "memjs", command: []string{"memjs"}, noReceipts: true, noBulk: true, noBatch: true, noProgress: true},
	} {
		t.Run("node "+c.name, func(t *testing.T) {
			t.Parallel()
			c.command = slices.Concat(needNode(t, c.command[0]), []string{"testdata/driver.js"}, c.command)
			c.lease = true
			testContract(t, harness.StartProgram(t, program), &c)
		})
	}
}

// needNode returns the command that runs node with the modules that scripts/install-test-tools has installed, and skips the test if they don't
// have this one.
func needNode(t testing.TB, module string) []string {
	t.Helper()
	modules := filepath.Join(harness.ToolsDir(), "node_modules") + string(os.PathListSeparator) + os.Getenv("NODE_PATH")
	command := []string{"env", "NODE_PATH=" + modules, "node"}
	if harness.BoundedCommand(t, command[0], append(command[1:], "-e", "require('"+module+"')")...).Run() != nil {
		testmode.NotInstalled(t, "node with "+module)
	}
	return command
}
