package cluster_test

import (
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/faultfs"
	"qserver/storage"
)

// TestStopElectedNodeThatCannotCommit: B is elected with the vote of C, whose disk then hangs. C still responds to heartbeats.
func TestStopElectedNodeThatCannotCommit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 3, storage.SyncEnqueue, *seed)
		g.agree()
		time.Sleep(5 * time.Second) // the followers finish reopening after their first snapshots
		a := g.leader()
		others := slices.DeleteFunc(slices.Clone(g.all), func(m *member) bool { return m == a })
		b, c := others[0], others[1]
		c.end(false)
		g.store("last") // C lacks it, so only B can be elected
		a.end(true)
		g.wires.set(true, c.links(true, true)...)
		c.start()
		time.Sleep(time.Second)
		free := make(chan struct{})
		c.fs.Inject(func(o faultfs.Op) error {
			if o.Kind == faultfs.Write && strings.Contains(filepath.Dir(o.Name), "cluster/") {
				c.hang(free)
			}
			return nil
		})
		g.heal()
		time.Sleep(5 * time.Second)
		if node, _ := b.now(); node == nil || node.Leads() {
			t.Error("B is not waiting for its first commit")
		}
		rescue := time.AfterFunc(time.Minute, func() { close(free) })
		b.end(false)
		if rescue.Stop() {
			close(free)
		} else {
			t.Error("B did not stop until C could store entries")
		}
		c.fs.Inject(nil)
		a.start()
		b.start()
		g.agree()
	})
}
