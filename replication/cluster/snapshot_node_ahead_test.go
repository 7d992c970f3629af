package cluster_test

import (
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/faultfs"
	"qserver/storage"
)

// TestSnapshotForNodeAheadOfLeader: C stops after it has received A's snapshot, but before Raft has recorded that. Then A is lost. B is elected with
// a store that is behind C's, and cannot apply the rest of its log until C has accepted another snapshot.
func TestSnapshotForNodeAheadOfLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 3, storage.SyncEnqueue, *seed)
		g.agree()
		a := g.leader()
		others := slices.DeleteFunc(slices.Clone(g.all), func(m *member) bool { return m == a })
		b, c := others[0], others[1]
		c.end(false)
		time.Sleep(time.Minute) // the log is retained for a while after the first snapshots
		g.compactLog("a")
		g.store("last")
		b.end(true) // before it learns that the message is committed
		c.start()
		c.fs.Inject(func(o faultfs.Op) error {
			if o.Kind == faultfs.Sync && strings.HasPrefix(filepath.Base(o.Name), "snapshot") {
				return syscall.ENOSPC
			}
			return nil
		})
		for begin := time.Now(); g.logged("failed to finalize snapshot") == 0; time.Sleep(time.Millisecond) {
			if time.Since(begin) > time.Minute {
				t.Fatal("C has received no snapshot")
			}
		}
		a.end(true)
		c.end(false)
		c.fs.Inject(nil)
		c.start()
		b.start()
		if _, store := g.leader().now(); !slices.Contains(bodiesIn(t, store), "last") {
			t.Error("an acknowledged message is lost")
		}
		a.start()
		g.agree()
	})
}
