package cluster_test

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"qserver/storage"
)

// Idle nodes shorten their Raft logs, but the leader first waits for an absent follower. A power cut afterward loses nothing.
func TestIdleNodesShortenRaftLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const messages, shortLog = 100, 6 // segments: four of KeepLog, the current one and the spare
		g := newGroup(t, 3, storage.SyncEnqueue, *seed)
		time.Sleep(10 * time.Second)
		leader := g.leader()
		wantShort := func(m *member, want bool) {
			t.Helper()
			if names, err := m.fs.ReadDir("/cluster/log"); err != nil || len(names) <= shortLog != want {
				t.Fatalf("%s has %d segments; want a short log: %v (%v)", m.at, len(names), want, err)
			}
		}
		absent, before := g.all[(slices.Index(g.all, leader)+1)%3], g.logged(snapshotSent)
		absent.end(true)
		for range messages {
			g.onLeader("enqueue", func(_ *storage.Store, c *storage.Session) error {
				_, err := c.Enqueue([]byte("q"), storage.PutRequest{Body: make([]byte, 12<<10)})
				return err
			})
		}
		time.Sleep(15 * time.Second)
		wantShort(leader, false)
		absent.start()
		time.Sleep(40 * time.Second)
		if g.logged(snapshotSent) != before {
			t.Error("the follower needed a snapshot")
		}
		for _, m := range g.all {
			wantShort(m, true)
			m.end(true)
		}
		for _, m := range g.all {
			m.start()
		}
		if _, s := g.leader().now(); s.Stats().Items != messages {
			t.Errorf("%d messages are left, want %d", s.Stats().Items, messages)
		}
	})
}

// After a start, Raft cannot take a snapshot until a leader has told it what is committed.
func TestDueSnapshotWaitsForALeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 3, storage.SyncEnqueue, *seed)
		time.Sleep(10 * time.Second)
		for _, m := range g.all {
			m.end(false)
		}

		g.all[0].start()
		time.Sleep(5 * time.Second)
		node, _ := g.all[0].now()
		before := node.SnapshotIndex()
		node.MakeSnapshotDue()
		time.Sleep(5 * time.Second)

		g.all[1].start()
		g.all[2].start()
		g.leader()
		time.Sleep(10 * time.Second)
		if got := node.SnapshotIndex(); got == before {
			t.Errorf("after the election, the last snapshot is still at index %s, want a later one", got)
		}
	})
}
