package cluster_test

import (
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/faultfs"
	"qserver/storage"
)

// Followers without disk space respond to heartbeats, so the leader stays in office while its writes hang.
func TestStalledWhileFollowersCannotStore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 3, storage.SyncEnqueue, *seed)
		g.agree()
		time.Sleep(5 * time.Second) // the followers finish reopening after their first snapshots
		snapshots := g.logged(snapshotSent)
		wantStalled := func(want bool) {
			t.Helper()
			for i, m := range g.all {
				node, _ := m.now()
				if err := node.Stalled(); (err != nil) != want {
					t.Errorf("node %d: Stalled returns %v, want an error: %v", i, err, want)
				}
			}
		}
		wantStalled(false)
		for _, m := range g.all {
			if m != g.leader() {
				m.fs.Inject(func(o faultfs.Op) error {
					if o.Kind == faultfs.Allocate && strings.Contains(o.Name, "cluster/") {
						return syscall.ENOSPC
					}
					return nil
				})
			}
		}
		time.AfterFunc(5*time.Second, func() {
			wantStalled(true)
			for _, m := range g.all {
				m.fs.Inject(nil)
			}
		})
		g.store(strings.Repeat("x", 900_000))
		time.Sleep(30 * time.Second)
		g.agree()
		wantStalled(false)
		if g.logged(snapshotSent) > snapshots {
			t.Error("the leader sent a snapshot to a full disk")
		}
	})
}
