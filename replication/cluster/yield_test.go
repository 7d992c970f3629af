package cluster_test

import (
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/storage"
)

const (
	yieldedForDisk    = "for this server's disk alone"
	yieldedForNetwork = "check its network and MTU"
	wonElection       = "this server leads the cluster"
)

// enqueueFor enqueues a message of this size five times a second, and returns how long the last one took. Enqueues may
// fail meanwhile, but not the last.
func (g *group) enqueueFor(period time.Duration, size int) (took time.Duration) {
	g.t.Helper()
	var err error
	for end := time.Now().Add(period); time.Now().Before(end); time.Sleep(200 * time.Millisecond) {
		begin := time.Now()
		err = g.leader().storeMessage(size)
		took = time.Since(begin)
	}
	g.require(err)
	return took
}

func slowDisks(latency time.Duration, members ...*member) {
	for _, m := range members {
		m.slowDisk(diskSpeed{latency: latency})
	}
}

// connectHeartbeats makes the leader open a second connection to each follower, by keeping the first one busy.
// Otherwise a heartbeat may first need a TLS handshake, which a faulty link delays beyond Raft's own timeout.
func (g *group) connectHeartbeats(followers ...*member) {
	slowDisks(time.Second, followers...)
	g.store("slow")
	time.Sleep(2 * time.Second)
	slowDisks(0, followers...)
}

// holdSnapshot keeps a snapshot open in the background, as a backup does.
func (m *member) holdSnapshot(period time.Duration) {
	_, store := m.now()
	go store.Snapshot(m.g.t.Context(), func(*storage.Snapshot) error {
		time.Sleep(period)
		return nil
	})
}

func TestLeaderThatHoldsTheClusterBackYields(t *testing.T) {
	for _, tt := range []struct {
		name, reason string
		fault        func(leader *member)
	}{
		{"disk of 100 ms", yieldedForDisk, func(m *member) { slowDisks(100*time.Millisecond, m) }},
		{"disk of 1 s, even in a backup", yieldedForDisk, func(m *member) {
			m.holdSnapshot(14 * time.Second)
			slowDisks(time.Second, m)
		}},
		{"large packets from it vanish", yieldedForNetwork, func(m *member) { m.g.wires.setMTU(1450, m.links(false, true)...) }},
		{"large packets vanish both ways", yieldedForNetwork, func(m *member) { m.g.wires.setMTU(1450, m.links(true, true)...) }},
		{"its round trips outlast its lease", "respond too slowly", func(m *member) { m.g.wires.setDelay(140*ms, m.links(true, true)...) }},
		{"only jumbo frames vanish", yieldedForNetwork, func(m *member) { m.g.wires.setMTU(8950, m.links(false, true)...) }},
	} {
		t.Run(tt.name, func(t *testing.T) {
			settled(t, func(t *testing.T, g *group, leader *member, followers []*member) {
				g.connectHeartbeats(followers[0]) // the other follower's may stop with its entries
				elections := g.logged(wonElection)
				tt.fault(leader)
				rescue := time.AfterFunc(time.Minute, g.heal)
				defer rescue.Stop()

				if took := g.enqueueFor(14*time.Second, 10_000); took > 10*time.Millisecond || g.leader() == leader {
					t.Errorf("an enqueue takes %v on %s, want a fast one on a node other than %s", took, g.leader().at, leader.at)
				}
				if yields, won := g.logged(tt.reason), g.logged(wonElection)-elections; yields != 1 || won != 1 {
					t.Errorf("%q was logged %d times, with %d elections; want one of each", tt.reason, yields, won)
				}
				if g.logged("leadership transfer failed") > 0 {
					t.Error("the transfer was logged as a failure")
				}
			})
		})
	}
}

// A needless election is an outage of its own.
func TestLeaderStaysIfNoOtherWouldDoBetter(t *testing.T) {
	const slow, period = 200 * time.Millisecond, 12 * time.Second
	for _, tt := range []struct {
		name  string
		size  int
		fault func(leader, a, b *member)
	}{
		{"all disks are slow", 10, func(leader, a, b *member) { slowDisks(slow, leader, a, b) }},
		{"a follower's disk is slow too", 10, func(leader, a, _ *member) { slowDisks(slow, leader, a) }},
		{"slow disk, and a follower is frozen", 10, func(leader, a, _ *member) {
			slowDisks(slow, leader)
			a.freeze()
		}},
		{"slow disk, and a follower's hangs", 10, func(leader, a, _ *member) {
			slowDisks(slow, leader)
			slowDisks(period, a)
		}},
		{"a backup slows its disk", 10, func(leader, _, _ *member) {
			leader.holdSnapshot(period)
			slowDisks(slow, leader)
		}},
		{"its disk is slow for three seconds", 10, func(leader, _, _ *member) {
			time.AfterFunc(3*time.Second, leader.slowDisk(diskSpeed{latency: slow}))
		}},
		{"its disk is a little slower", 10, func(leader, _, _ *member) { slowDisks(30*time.Millisecond, leader) }},
		{"the followers' disks stall", 10, func(_, a, b *member) { slowDisks(9*time.Second, a, b) }},
		{"an entry takes eight seconds on its links", 120 << 10, func(leader, a, b *member) {
			leader.g.connectHeartbeats(a, b)
			leader.slowLinks(mbit / 8)
		}},
		{"a follower's large packets vanish", 2000, func(_, a, _ *member) { a.g.wires.setMTU(1450, a.links(true, true)...) }},
	} {
		t.Run(tt.name, func(t *testing.T) {
			settled(t, func(t *testing.T, g *group, leader *member, followers []*member) {
				elections := g.logged(wonElection)
				tt.fault(leader, followers[0], followers[1])
				g.enqueueFor(period, tt.size)
				if won := g.logged(wonElection) - elections; won != 0 {
					t.Errorf("%d elections, want none", won)
				}
			})
		})
	}
}

func TestSlowLeaderYieldsToFastFollower(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 5, storage.SyncEnqueue, *seed)
		g.agree()
		leader := g.leader()
		firstFollower := g.all[slices.IndexFunc(g.all, func(m *member) bool { return m != leader })]
		slowDisks(100*time.Millisecond, leader, firstFollower)

		took := g.enqueueFor(14*time.Second, 10)
		if yields := g.logged(yieldedForDisk); yields != 1 || took > 10*time.Millisecond {
			t.Errorf("an enqueue takes %v after %d transfers, want a fast one after one", took, yields)
		}
	})
}

// The node that stepped down has the longest log, so the only other one cannot be elected.
func TestLeaderThatSteppedDownInVainLeadsAgain(t *testing.T) {
	settled(t, func(t *testing.T, g *group, leader *member, followers []*member) {
		followers[0].end(true)
		defer followers[0].start()
		g.wires.setMTU(8950, leader.links(false, true)...)
		if err := leader.storeMessage(10_000); err == nil || g.logged(yieldedForNetwork) != 1 {
			t.Fatalf("an enqueue returned %v, want a failure because the leader has stepped down", err)
		}

		g.heal()
		begin := time.Now()
		g.store("again")
		if took := time.Since(begin); took > 7*time.Second {
			t.Errorf("stored %v after the network was fixed, want at most 7 s", took)
		}
	})
}

func TestStatusNamesTheLeaderThatANodeDoesNotHear(t *testing.T) {
	settled(t, func(t *testing.T, g *group, leader *member, followers []*member) {
		g.wires.filter(dropAll, link{leader.at, followers[0].at})
		time.Sleep(2 * time.Second)

		node, _ := followers[0].now()
		want := leader.at + " leads, but " + followers[0].at + " has not heard from it"
		if got := node.Status(t.Context()).Advice; !strings.Contains(got, want) {
			t.Errorf("the advice is %q, want %q", got, want)
		}
	})
}

func TestLeadersYieldLessOftenIfAllLinksAreSlow(t *testing.T) {
	settled(t, func(t *testing.T, g *group, _ *member, _ []*member) {
		g.wires.setDelay(125*ms, g.allLinks()...)
		time.Sleep(time.Minute)
		if yields := g.logged("respond too slowly"); yields < 1 || yields > 6 {
			t.Errorf("the leaders have stepped down %d times in a minute, want 1 to 6", yields)
		}
	})
}
