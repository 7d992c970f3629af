package cluster_test

import (
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/internal/testmode"
	"qserver/storage"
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

func TestLateSnapshotDropsNoEntries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, leader, follower, absent := settledGroup(t)
		node, _ := leader.now()
		deliver, err := node.DelaySnapshot()
		g.require(err)
		absent.end(false)
		for range 20 { // more than the follower's log keeps
			g.store(strings.Repeat("x", 50<<10))
		}
		time.Sleep(time.Second)
		node, _ = follower.now()
		g.require(node.CompactLog())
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
		g.require(node.HandOver(next.at))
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
		if node.HandOver(target.at) == nil {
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
			g.require(node.HandOver(next.at))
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
