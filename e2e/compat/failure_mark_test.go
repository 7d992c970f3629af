//go:build e2e

package compat

import (
	"syscall"
	"testing"

	"qserver/internal/testsupport/harness"
)

// The record of a failure without an error has a field that releases up to 1.5 write only for dead letters.
func TestOldSlaveAppliesFailureWithoutError(t *testing.T) {
	parallel(t)
	old := releaseBinary(t, harness.PreviousRelease())
	master := newServer(t, t.TempDir()).start(harness.Binary(t))
	slave := newSlave(t, t.TempDir(), master).start(old)
	awaitFormat(t, 4, master, slave)

	h := half{t: t, conn: harness.MustDial(t, master.Addr)}
	defer h.conn.Close()
	h.set("q", "job")
	h.reserve("q", "job")
	h.delete("q/release=1h", "DELETED")
	awaitSameRecords(t, master, slave)

	slave.stop(syscall.SIGTERM)
	slave.start(old)
	slave.shows("queues/q", `"delayed":1`)
}
