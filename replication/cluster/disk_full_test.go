package cluster_test

import (
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/faultfs"
)

// A store without space cannot reach Raft's next snapshot, so the Raft log must shrink without one.
func TestBlockedFollowerReleasesAppliedEntries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, _, _, _ := settledGroup(t)
		m := g.follower()
		for range 50 {
			g.store(strings.Repeat("x", 25_000))
		}
		g.agree()
		m.failApplies(0, syscall.ENOSPC)
		g.store(strings.Repeat("x", 200_000))
		time.Sleep(3 * time.Second)
		if names, err := m.fs.ReadDir("/cluster/log"); err != nil || len(names) > 5 {
			t.Errorf("the Raft log has %d segments, want at most 5 (%v)", len(names), err)
		}
		m.end(true)
		m.start()
		g.agree()
	})
}

// Followers without descriptors have no problem of their own to report, but forward their clients to a leader that cannot commit.
func TestFollowerReportsStalledLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, _, _, _ := settledGroup(t)
		for _, m := range g.all {
			if m != g.leader() {
				m.failRaftSegments()
			}
		}
		time.AfterFunc(5*time.Second, func() {
			for _, m := range g.all {
				if node, _ := m.now(); node == nil || node.Stalled() == nil {
					t.Errorf("%s reports no stall", m.at)
				}
			}
			for _, m := range g.all {
				m.fs.Inject(nil)
			}
		})
		for range 10 {
			g.store(strings.Repeat("x", 100_000))
		}
		time.Sleep(30 * time.Second)
		g.agree()
	})
}

// A full leader has no space for a snapshot, so it keeps the entries that a slow follower lacks.
func TestFullLeaderKeepsEntriesForSlowFollower(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, _, _, _ := settledGroup(t)
		before, leader := g.logged(snapshotSent), g.leader()
		mend := g.follower().slowDisk(diskSpeed{rate: 100_000})
		for range 100 {
			g.store(strings.Repeat("x", 45_000))
		}
		node, _ := leader.now()
		node.SetLogFull()
		time.Sleep(2 * time.Second)
		mend()
		g.agree()
		if g.logged(snapshotSent) != before {
			t.Error("the follower needed a snapshot")
		}
	})
}

// After a failover, the winner cannot lead until the other survivor stores its entries.
func TestStalledWhileElectedNodeCannotCommit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, _, _, _ := settledGroup(t)
		leader, behind := g.leader(), g.follower()
		behind.failRaftSegments()
		for range 40 {
			g.store(strings.Repeat("x", 10_000))
		}
		leader.end(true)
		time.Sleep(6 * time.Second)
		for _, m := range g.all {
			if node, _ := m.now(); node != nil && node.HasLeader() && node.Stalled() == nil {
				t.Errorf("%s reports no stall", m.at)
			}
		}
		behind.fs.Inject(nil)
		leader.start()
		time.Sleep(30 * time.Second)
		g.agree()
	})
}

// failRaftSegments leaves a node no descriptor for another segment of its Raft log.
func (m *member) failRaftSegments() {
	m.fs.Inject(func(o faultfs.Op) error {
		if o.Kind == faultfs.Create && strings.HasPrefix(o.Name, "/cluster/log/") {
			return syscall.EMFILE
		}
		return nil
	})
}

func TestFollowerReportsThatLeaderRefusesEnqueues(t *testing.T) {
	settled(t, func(t *testing.T, g *group, leader *member, followers []*member) {
		m := followers[0]
		_, store := leader.now()
		for _, full := range []bool{true, false} {
			synctest.Wait()
			store.SetFollowersFull(full)
			g.require(m.ready())
			if err := m.running().LeaderAccepts(); (err != nil) != full {
				t.Errorf("disks full: %v; got %v", full, err)
			}
		}
	})
}
