//go:build e2e

package clients

import (
	"testing"

	"qserver/e2e/support/harness"
)

// TestBinaryClients runs real clients over the binary protocol against the real program.
func TestBinaryClients(t *testing.T) {
	t.Parallel()
	program := harness.Binary(t)
	for _, tt := range []struct{ name, what, flag, check, script string }{
		{"Dalli", "Dalli (ruby-dalli on Debian)", "-e", `require "dalli"`, "binary.rb"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			command := harness.Need(t, tt.what, tt.flag, tt.check, "ruby")
			s := harness.StartProgram(t, program)
			if got := output(t, command, "testdata/"+tt.script, s.Port()); got != "ok\n" {
				t.Errorf("got %q, want ok", got)
			}
			wantCounts(t, s, "odd", counts{})
		})
	}
}
