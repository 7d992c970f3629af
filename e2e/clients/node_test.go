//go:build e2e

package clients

import (
	"slices"
	"testing"

	"qserver/e2e/support/harness"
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
			c.command = slices.Concat(harness.NeedNode(t, c.command[0]), []string{"testdata/driver.js"}, c.command)
			c.lease = true
			testContract(t, harness.StartProgram(t, program), &c)
		})
	}
}
