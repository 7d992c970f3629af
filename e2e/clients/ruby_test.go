//go:build e2e

package clients

import (
	"slices"
	"testing"

	"qserver/e2e/support/harness"
)

// TestRubyClients runs testContract with Dalli, over the binary protocol in Debian's version 3.
func TestRubyClients(t *testing.T) {
	t.Parallel()
	program := harness.Binary(t)
	ruby := harness.Need(t, "Dalli (ruby-dalli on Debian)", "-e", `require "dalli"`, "ruby")
	for _, c := range []clientCase{
		{name: "defaults", compresses: true, command: []string{"compress"}},
		{name: "uncompressed, namespace", command: []string{"namespace"}, prefix: "app:"},
		{name: "raw", command: []string{"raw"}},
	} {
		t.Run("Dalli "+c.name, func(t *testing.T) {
			t.Parallel()
			c.command = slices.Concat([]string{ruby, "testdata/driver.rb"}, c.command)
			c.noBatch = true
			testContract(t, harness.StartProgram(t, program), &c)
		})
	}
}
