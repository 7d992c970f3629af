//go:build e2e

package compat

import (
	"strings"
	"syscall"
	"testing"

	"qserver/e2e/support/harness"
)

// Each server is upgraded and rolled back, and the pair keeps its roles.
func TestPairKeepsOneMasterAcrossRollback(t *testing.T) {
	parallel(t)
	old, binary := previousBinary(t), harness.Binary(t)
	a := newServer(t, t.TempDir(), "-sid", "1").start(old)
	b := newSlave(t, t.TempDir(), a).start(old)
	wantRoles := func(master, slave *server) {
		t.Helper()
		const set = "set q 0 0 1\r\nx"
		if got := master.talk(set); !strings.HasPrefix(got, "STORED") {
			t.Fatalf("the master replies %q, want STORED", got)
		}
		if got := slave.talk(set); !strings.Contains(got, "read-only") {
			t.Fatalf("the slave replies %q, want read-only", got)
		}
		awaitSameRecords(t, master, slave)
	}

	for _, step := range []struct {
		server *server
		binary string
	}{{b, binary}, {a, binary}, {a, old}, {a, binary}, {b, old}} {
		step.server.restart(step.binary)
		wantRoles(a, b)
	}

	a.stop(syscall.SIGTERM)
	mustRun(t, old, "promote", "-admin", b.HTTP)
	a.start(binary)
	wantRoles(b, a)

	a.stop(syscall.SIGTERM)
	a.start(old) // it reads the role that this release has saved
	wantRoles(b, a)

	// A failover to this release begins an epoch whose number is the time, which the previous one must accept.
	a.restart(binary)
	wantRoles(b, a)
	b.stop(syscall.SIGTERM)
	mustRun(t, binary, "promote", "-admin", a.HTTP)
	b.start(old)
	wantRoles(a, b)

	a.restart(old)
	wantRoles(a, b)
}
