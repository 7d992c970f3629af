package cluster_test

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/testmode"
	"qserver/storage"
)

const ms = time.Millisecond

// withTimeout gives every node the timeout, or if there are several, one each in turn. 0 is the default.
func withTimeout(timeouts ...time.Duration) func(*member) {
	return func(m *member) { m.timeout = timeouts[slices.Index(m.g.all, m)%len(timeouts)] }
}

func (m *member) raftTerm() uint64 {
	return m.running().CurrentTerm()
}

func (m *member) holdsLease() bool {
	node, _ := m.now()
	return node != nil && node.Leads() && node.Confirmed()
}

// settle waits until the followers have finished reopening after their first snapshots.
func (g *group) settle() {
	g.agree()
	time.Sleep(3 * time.Second)
}

// makeLeader transfers leadership to m.
func (g *group) makeLeader(m *member) {
	if leader := g.leader(); leader != m {
		g.require(leader.running().TransferLeadership(m.at))
	}
	g.agree()
}

// awaitSuccessor returns the next leader after old, and how long that took. The two must never hold a lease at once.
func (g *group) awaitSuccessor(old *member) (*member, time.Duration) {
	g.t.Helper()
	for begin := time.Now(); time.Since(begin) < time.Minute; time.Sleep(2 * ms) {
		for _, m := range g.all {
			if m == old || !m.holdsLease() {
				continue
			}
			if old.holdsLease() {
				g.t.Errorf("%s and %s both hold a lease, after %v", old.at, m.at, time.Since(begin))
			}
			return m, time.Since(begin)
		}
	}
	g.t.Fatal("no new leader within a minute")
	return nil, 0
}

func TestStallDeposesNoLeader(t *testing.T) {
	simulateMembers(t, 3, func(g *group, leader *member, followers []*member) {
		g.settle()
		term := leader.raftTerm()
		for name, stall := range map[string]func() func(){
			"the leader pauses":    leader.freeze,
			"a follower pauses":    followers[0].freeze,
			"all packets are late": func() func() { return cut(g, g.allLinks()) },
		} {
			for _, lasts := range []time.Duration{400 * ms, 650 * ms, time.Second} {
				mend := stall()
				time.Sleep(lasts)
				mend()
				time.Sleep(300 * ms)
				if !leader.holdsLease() || leader.raftTerm() != term {
					t.Fatalf("the leader is deposed after %s for %v", name, lasts)
				}
			}
		}
	})
}

func TestFailoverTakesOneTerm(t *testing.T) {
	for _, tt := range []struct {
		name                    string
		size                    int
		timeout, fsync, latency time.Duration
		fail                    func(*member) func()
		within                  time.Duration
		misses                  int // among five nodes, three can stand at the same moment
	}{
		{"crash", 3, 0, 0, ms, kill, 1400 * ms, 0},
		{"freeze", 3, 0, 0, ms, (*member).freeze, 1400 * ms, 0},
		{"explicit timeout", 3, 300 * ms, 0, ms, kill, 500 * ms, 0},
		{"slow disks", 3, 0, 100 * ms, ms, kill, 3 * time.Second, 0},
		{"slow disks and requests that cross", 3, 0, 100 * ms, 40 * ms, kill, 4 * time.Second, 0},
		{"slow disks of five nodes", 5, 0, 100 * ms, ms, kill, 3 * time.Second, 12},
	} {
		t.Run(tt.name, func(t *testing.T) {
			if tt.size == 5 {
				testmode.NeedFull(t)
			}
			synctest.Test(t, func(t *testing.T) {
				g := newGroup(t, tt.size, storage.SyncEnqueue, *seed, withTimeout(tt.timeout))
				g.settle()
				g.wires.setDelay(tt.latency, g.allLinks()...)

				var misses []string
				for range testmode.Size(50, 2) {
					for _, m := range g.all {
						m.slowDisk(diskSpeed{latency: tt.fsync})
					}
					old := g.leader()
					term := old.raftTerm()

					mend := tt.fail(old)
					next, took := g.awaitSuccessor(old)
					if terms := next.raftTerm() - term; terms != 1 || took > tt.within {
						misses = append(misses, fmt.Sprint(terms, " terms in ", took))
					}

					mend()
					g.agree()
				}
				if len(misses) > tt.misses {
					t.Errorf("failovers took %q, want one term and at most %v", misses, tt.within)
				}
			})
		})
	}
}

// Nodes that have just started have no leader to be patient with, even if the one with the newest log has long been alone.
func TestRestartedClusterFormsQuickly(t *testing.T) {
	for _, headStart := range []time.Duration{0, 1700 * ms, 5100 * ms} {
		t.Run(headStart.String(), func(t *testing.T) {
			simulateMembers(t, 3, func(g *group, leader *member, followers []*member) {
				g.settle()
				followers[0].end(true)
				g.store("only two nodes have this")
				followers[1].end(true)
				leader.end(true)

				leader.start()
				time.Sleep(headStart)
				followers[0].start()
				begin := time.Now()
				g.leader()
				if took := time.Since(begin); took < 300*ms || took > 800*ms {
					g.t.Errorf("a node leads after %v, want between 300 ms, when any old lease has expired, and 800 ms", took)
				}
			})
		})
	}
}

// The first node leads. It must stay the leader, and lose its lease before another is elected.
func TestMixedTimeouts(t *testing.T) {
	for _, timeouts := range [][]time.Duration{
		{0, 300 * ms, 300 * ms},
		{0, 50 * ms, 50 * ms},
		{time.Second, 300 * ms, 300 * ms},
		{5 * time.Second, 0, 0},
		{5 * time.Second, 5 * time.Second, 100 * ms, 100 * ms, 0},
		{100 * ms, 2 * time.Second, 0},
		{300 * ms, 0, 0},
		{5 * time.Second, 0, 100 * ms},
	} {
		t.Run(fmt.Sprint(timeouts), func(t *testing.T) {
			if len(timeouts) == 5 {
				testmode.NeedFull(t)
			}
			synctest.Test(t, func(t *testing.T) {
				g := newGroup(t, len(timeouts), storage.SyncEnqueue, *seed, withTimeout(timeouts...))
				leader := g.all[0]
				g.settle()
				g.makeLeader(leader)
				time.Sleep(11 * time.Second) // the leader has all its connections

				term := leader.raftTerm()
				for range 500 {
					time.Sleep(10 * ms)
					if !leader.holdsLease() || leader.raftTerm() != term {
						t.Fatal("the first node does not keep its lease")
					}
				}

				cut(g, leader.links(true, true))
				g.awaitSuccessor(leader)
			})
		})
	}
}

func TestLeaderAdaptsToRestartedFollowers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 3, storage.SyncEnqueue, *seed, withTimeout(5*time.Second))
		g.settle()
		leader := g.leader()
		term := leader.raftTerm()

		for _, m := range g.all {
			if m != leader {
				m.end(false)
				m.timeout = 300 * ms
				m.start()
				time.Sleep(15 * time.Second) // at its present rate, the leader needs a while to notice
			}
		}
		if !leader.holdsLease() || leader.raftTerm() != term {
			t.Fatal("the leader is deposed")
		}

		cut(g, leader.links(true, true))
		g.awaitSuccessor(leader)
	})
}

// Of five nodes, two are down, and one reaches only its neighbor. It keeps asking that neighbor, which alone can win.
func TestHopelessCandidateStopsNoElection(t *testing.T) {
	simulateMembers(t, 5, func(g *group, leader *member, followers []*member) {
		g.settle()
		left, middle, right := followers[0], followers[1], followers[2]
		cut(g, []link{{left.at, right.at}, {right.at, left.at}})
		followers[3].end(true)
		leader.end(true)

		if next, took := g.awaitSuccessor(leader); next != middle || took > 3*time.Second {
			g.t.Errorf("%s leads after %v, want %s within 3 s", next.at, took, middle.at)
		}
	})
}

// A node that has restarted may have renewed a lease just before.
func TestRestartedNodeWaitsForItsTimeout(t *testing.T) {
	simulateMembers(t, 1, func(g *group, only *member, _ []*member) {
		only.end(true)
		only.start()
		begin := time.Now()
		g.leader()
		if took := time.Since(begin); took < 300*ms || took > 400*ms {
			g.t.Errorf("it stands after %v, want just over 300 ms", took)
		}
	})
}

// The leader loses its majority, and is then the only node that can win.
func TestFormerLeaderStandsAfterItsSilenceLimit(t *testing.T) {
	simulateMembers(t, 3, func(g *group, leader *member, followers []*member) {
		g.settle()
		followers[0].end(true)
		followers[1].end(true)
		begin := time.Now()
		if leader.storeMessage(1) == nil {
			g.t.Fatal("a leader without followers has stored a message")
		}

		followers[1].start()
		g.leader()
		if took := time.Since(begin); took > 2600*ms {
			g.t.Errorf("it leads again after %v, want two silence limits", took)
		}
	})
}
