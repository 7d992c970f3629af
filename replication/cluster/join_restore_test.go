package cluster_test

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/faultfs"
	"qserver/storage"
)

// In a rolling change to the directory of a restore, three of five nodes still serve the data that it replaces.
func TestNodeOfRestoreDoesNotCopyReplacedData(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 5, storage.SyncEnqueue, *seed)
		g.store("replaced")
		leader, moved, _ := g.roles()

		startEmpty := func(restore int) {
			moved.end(false)
			moved.fs, moved.dir, moved.restore = faultfs.New(), t.TempDir(), restore
			moved.start()
			time.Sleep(10 * time.Second)
		}

		startEmpty(1)
		if _, store := moved.now(); !store.Empty() {
			t.Error("the replaced data was copied into the directory of the restore")
		}
		if got := leader.sees(moved); !strings.Contains(got.Error, "from before the restore") {
			t.Errorf("the leader reports %+v", got)
		}

		startEmpty(0)
		if err := moved.probe(); err != nil {
			t.Errorf("after abandoning the restore: %v", err)
		}
	})
}

// The others would adopt the founder's cluster, and copy its data into the directory of their restore.
func TestNodeFromBeforeRestoreFoundsNoCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 3, storage.SyncEnqueue, *seed, func(m *member) {
			if m != m.g.all[0] {
				m.restore = 1
			}
		})
		time.Sleep(10 * time.Second)
		for _, m := range g.all {
			if node, _ := m.now(); node.InCluster() {
				t.Errorf("%s is in a cluster", m.at)
			}
		}

		for _, m := range g.all[1:] {
			m.end(false)
			m.restore = 0
			m.start()
		}
		g.store("after abandoning the restore")
	})
}
