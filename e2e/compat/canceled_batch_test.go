//go:build e2e

package compat

import (
	"syscall"
	"testing"

	"qserver/e2e/support/harness"
)

// The previous release, as a promoted slave and after a rollback, keeps the result of a canceled batch. It also finishes
// a canceled batch whose member is still running.
func TestPreviousReleaseReadsCanceledBatches(t *testing.T) {
	parallel(t)
	old, binary := previousBinary(t), harness.Binary(t)
	master := newServer(t, t.TempDir(), "-sid", "1").start(binary)
	slave := newSlave(t, t.TempDir(), master).start(old)
	awaitFormat(t, 4, master, slave)

	h := half{t, harness.MustDial(t, master.Addr), ""}
	defer h.conn.Close()
	for _, queue := range []string{"finished", "waiting"} {
		h.openBatch(queue, "")
		h.join(queue, "/lease=1h", "running")
		h.reserve(queue+".rows", "running")
		h.delete(queue+"/callback=run/cancel", "DELETED")
	}
	h.delete("finished.rows", "NOT_FOUND")
	master.awaitCallback("finished")
	h.misses("waiting")
	awaitSameRecords(t, master, slave)
	master.stop(syscall.SIGKILL)
	mustRun(t, old, "promote", "-force", "-admin", slave.HTTP)

	slave.stop(syscall.SIGTERM)
	for _, s := range []*server{master, slave} {
		s.start(old)
		for _, queue := range []string{"finished", "waiting"} {
			if got := s.awaitCallback(queue).BatchResult; got.Succeeded || got.Removed != 1 {
				t.Errorf("%s has the result %+v, want a failure with one removed member", queue, got)
			}
		}
		s.stop(syscall.SIGTERM) // which writes a checkpoint
		mustRun(t, old, "check", s.Dir)

		if got := s.start(binary).awaitCallback("finished").BatchResult; !got.Canceled || got.State != "aborted" {
			t.Errorf("after the upgrade, the result is %+v, want it canceled", got)
		}
		s.stop(syscall.SIGTERM)
	}
}
