package cluster_test

import (
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/faultfs"
	"qserver/e2e/support/testmode"
	"qserver/storage"
	"qserver/storage/datadir"
)

// settledGroup returns a cluster of three, its leader and its followers.
func settledGroup(t *testing.T) (g *group, leader, first, second *member) {
	g = newGroup(t, 3, storage.SyncAlways, *seed)
	g.agree()
	time.Sleep(11 * time.Second)
	g.store("first")
	g.agree()
	i := slices.Index(g.all, g.leader())
	return g, g.all[i], g.all[(i+1)%3], g.all[(i+2)%3]
}

// outgrowLog stores 20 jobs, which is more than a Raft log keeps, and compacts the log of m.
func (g *group) outgrowLog(m *member) {
	for range 20 {
		g.store(strings.Repeat("x", 50<<10))
	}
	time.Sleep(time.Second)
	node, _ := m.now()
	g.require(node.CompactLog())
}

// After a rejection, the leader would go back further, where the follower can compare nothing either.
func TestFollowerAcceptsEntriesThatItHasCompacted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, leader, follower, _ := settledGroup(t)
		node, _ := leader.now()
		deliver, err := node.DelayEntries()
		g.require(err)
		if g.outgrowLog(follower); !deliver(follower.at, false) {
			t.Error("the request was rejected")
		}
		g.store("last")
		g.agree()
		g.invariants.AllowFork()
		if deliver(follower.at, true) {
			t.Error("the follower confirmed an entry that it never had")
		}
	})
}

// The next start would install it, over whatever the node has confirmed by then.
func TestFailedSnapshotIsNotLeftForLater(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, leader, follower, _ := settledGroup(t)
		follower.end(false)
		g.outgrowLog(leader)
		failed := make(chan struct{})
		fail := sync.OnceFunc(func() {
			cut(g, follower.links(true, true))
			close(failed)
		})
		follower.fs.Inject(func(o faultfs.Op) error {
			if o.Kind != faultfs.Rename || !strings.HasPrefix(o.Name, "/cluster/snapshot") {
				return nil
			}
			fail()
			return syscall.ENOSPC
		})
		follower.start()
		<-failed
		if time.Sleep(5 * time.Second); datadir.SnapshotReady(follower.dir) {
			t.Error("the snapshot still waits to be installed")
		}
		follower.fs.Inject(nil)
		g.heal()
		g.store("last")
		g.agree()
	})
}

func TestLateSnapshotDropsNoEntries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, leader, follower, absent := settledGroup(t)
		node, _ := leader.now()
		deliver, err := node.DelaySnapshot()
		g.require(err)
		absent.end(false)
		g.outgrowLog(follower)
		if !deliver(follower.at, 0) {
			t.Error("the snapshot was rejected, so a leader would send it again")
		}
		leader.end(true)
		absent.start()
		_, store := g.leader().now()
		if have := store.Stats().Items; have != 21 {
			t.Errorf("%d of 21 confirmed jobs are left", have)
		}
	})
}

func TestStalledSnapshotOfOldTermBlocksNoLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, old, next, _ := settledGroup(t)
		node, _ := old.now()
		deliver, err := node.DelaySnapshot()
		g.require(err)
		g.require(node.TransferLeadership(next.at))
		g.leader()
		go deliver(next.at, 1)
		time.Sleep(time.Second)
		begin := time.Now()
		if g.store("second"); time.Since(begin) > time.Second {
			t.Errorf("an enqueue took %v", time.Since(begin))
		}
	})
}

// A transfer's election does not wait for the leader's lease, so two nodes would deliver jobs at once.
func TestLateTransferStartsNoElection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, leader, target, _ := settledGroup(t)
		node, _ := leader.now()
		target.end(true)
		if node.TransferLeadership(target.at) == nil {
			t.Fatal("the transfer succeeded")
		}
		g.leader()
		target.start()
		g.agree()
		term := node.CurrentTerm()
		err := node.RepeatTransfer(target.at)
		if time.Sleep(time.Second); node.CurrentTerm() != term || err == nil {
			t.Errorf("the term went from %d to %d, and the target responded with %v", term, node.CurrentTerm(), err)
		}
	})
}

// A follower with entries of a term that it has never stored refuses to start.
func TestDeposedLeaderSendsNoEntries(t *testing.T) {
	for range testmode.Size(8, 2) { // Raft chooses at random between stopping and sending
		synctest.Test(t, func(t *testing.T) {
			g, old, next, behind := settledGroup(t)
			behind.end(false)
			g.store("second")
			time.Sleep(50 * time.Millisecond)
			reconnect := cut(g, []link{{old.at, behind.at}})
			cut(g, []link{{next.at, behind.at}})
			behind.start()
			time.Sleep(400 * time.Millisecond)
			g.store("third")
			node, _ := old.now()
			g.require(node.TransferLeadership(next.at))
			g.store("fourth")
			reconnect()
			time.Sleep(time.Second)
			behind.end(false)
			behind.start()
			g.heal()
			g.agree()
		})
	}
}
