package cluster_test

import (
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/faultfs"
	"qserver/e2e/support/testmode"
	"qserver/replication/cluster"
	"qserver/storage"
	"qserver/storage/datadir"
)

// Slow is not dead: whatever advances finishes, and is not sent twice.

// settled runs test on a cluster of three that agrees. followers are in the order of the configuration.
func settled(t *testing.T, test func(t *testing.T, g *group, leader *member, followers []*member), configure ...func(*member)) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 3, storage.SyncEnqueue, *seed, configure...)
		g.agree()
		time.Sleep(11 * time.Second) // the log is retained for a while after the first snapshots
		leader := g.leader()
		test(t, g, leader, slices.DeleteFunc(slices.Clone(g.all), func(m *member) bool { return m == leader }))
		if !t.Failed() {
			g.heal()
			g.agree()
		}
	})
}

// fill stores so many bytes, in messages of one Raft entry each.
func (g *group) fill(bytes int) {
	body := strings.Repeat("x", 125<<10)
	for ; bytes > 0; bytes -= len(body) {
		g.store(body)
	}
}

// awaitRecords waits until m has the records that the leader has now.
func (g *group) awaitRecords(m *member, limit time.Duration) {
	g.t.Helper()
	_, store := g.leader().now()
	want := store.AppliedLSN()
	for begin := time.Now(); ; time.Sleep(100 * time.Millisecond) {
		if _, store := m.now(); store != nil && store.AppliedLSN() >= want {
			return
		}
		if time.Since(begin) > limit {
			g.t.Fatalf("%s has not caught up within %v", m.at, limit)
		}
	}
}

// logged counts how often the servers have logged a text.
func (g *group) logged(text string) int {
	g.logMu.Lock()
	defer g.logMu.Unlock()
	return strings.Count(g.log.String(), text)
}

// Some tests require this log line, so rewording it cannot disable those that expect its absence.
const snapshotSent = "sending a snapshot to a follower"

// loseData stops a server and empties its disk.
func (m *member) loseData() {
	m.end(true)
	m.fs = faultfs.New()
	m.g.require(os.RemoveAll(m.dir))
}

func TestSlowFollowerCatchesUp(t *testing.T) {
	for _, tt := range []struct {
		name          string
		backlog, rate int
		disk          bool
	}{
		{"link of 4 Mbit/s", testmode.Size(15<<20, 2<<20), 4 * mbit, false},
		{"link of 100 kbit/s", 500 << 10, mbit / 10, false},
		{"disk of 100 KiB/s", 2 << 20, 100 << 10, true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			settled(t, func(t *testing.T, g *group, leader *member, followers []*member) {
				m := followers[0]
				m.end(false)
				g.fill(tt.backlog)
				if tt.disk {
					m.slowDisk(diskSpeed{rate: tt.rate})
				} else {
					m.slowLinks(tt.rate)
				}
				before := g.wires.bytesSent(link{leader.at, m.at})
				m.start()
				g.awaitRecords(m, time.Duration(tt.backlog/tt.rate)*time.Second*5/4+30*time.Second)
				// The slack is for heartbeats, and for one entry that may be sent twice.
				if sent := g.wires.bytesSent(link{leader.at, m.at}) - before; sent > tt.backlog*5/4+512<<10 {
					t.Errorf("%d bytes were sent for a backlog of %d", sent, tt.backlog)
				}
			})
		})
	}
}

// Raft's requests take longer than the link stays up, so each attempt has to continue where the last one ended.
func TestCatchUpOnSlowLinkThatFails(t *testing.T) {
	settled(t, func(t *testing.T, g *group, _ *member, followers []*member) {
		m := followers[0]
		m.end(false)
		g.fill(3 << 20)
		m.slowLinks(mbit)
		for range 8 {
			m.start()
			time.Sleep(8 * time.Second)
			m.end(false)
		}
		m.start()
		g.awaitRecords(m, 3*time.Second)
	})
}

func TestSlowNodeJoins(t *testing.T) {
	for _, tt := range []struct {
		name string
		data int
		rate int
	}{
		{"small snapshot", 250 << 10, mbit / 8},
		{"snapshot larger than the socket's buffer", socketBuffer, mbit / 5},
	} {
		t.Run(tt.name, func(t *testing.T) {
			settled(t, func(t *testing.T, g *group, _ *member, followers []*member) {
				m := followers[0]
				m.loseData()
				g.fill(tt.data)
				m.slowLinks(tt.rate)
				before := g.logged(snapshotSent)
				m.start()
				g.awaitRecords(m, time.Duration(tt.data/tt.rate)*time.Second*2+time.Minute)
				g.whole()
				if n := g.logged(snapshotSent) - before; n != 1 {
					t.Errorf("%d snapshots were sent", n)
				}
			})
		})
	}
}

// With the longest election timeout, heartbeats are more than ten seconds apart. That is no silence of the follower.
func TestSlowNodeJoinsWithRareHeartbeats(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 3, storage.SyncEnqueue, *seed, func(m *member) { m.timeout = time.Minute })
		time.Sleep(5 * time.Minute) // until the first election is over
		m := g.follower()
		m.loseData()
		g.fill(500 << 10)
		m.slowLinks(mbit / 16)
		before := g.logged(snapshotSent)
		m.start()
		g.awaitRecords(m, 10*time.Minute)
		if n := g.logged(snapshotSent) - before; n != 1 || g.logged(cluster.ErrFollowerSilent.Error()) > 0 {
			t.Errorf("%d snapshots were sent, and the leader gave up %d times", n, g.logged(cluster.ErrFollowerSilent.Error()))
		}
	})
}

// The entries that arrive during a snapshot exceed what the log retains, but the link is faster than the producers.
func TestSlowNodeJoinsUnderLoad(t *testing.T) {
	settled(t, func(t *testing.T, g *group, leader *member, followers []*member) {
		m := followers[0]
		m.loseData()
		g.fill(3 << 20)
		m.slowLinks(mbit / 2)
		before := g.logged(snapshotSent)
		m.start()
		node, _ := leader.now()
		for range 50 {
			g.fill(1)
			time.Sleep(4 * time.Second)
			_ = node.CompactLog() // refused while a membership change is pending
		}
		if n := g.logged(snapshotSent) - before; n != 1 {
			t.Errorf("%d snapshots were sent", n)
		}
		g.awaitRecords(m, 5*time.Second)
	})
}

// The time in which a follower is busy with a part of a snapshot is no silence of either side.
func TestSnapshotWaitsForBusyFollower(t *testing.T) {
	settled(t, func(t *testing.T, g *group, _ *member, followers []*member) {
		m := followers[0]
		mend := cut(g, m.links(true, true))
		g.fill(3 << 20)
		g.compactLog("a")
		time.Sleep(11 * time.Second) // until the request with the first entries has failed
		node, store := m.now()
		node.Detach() // the snapshot is not read while there is no store
		before := g.logged(snapshotSent)
		mend()
		time.Sleep(25 * time.Second)
		g.require(node.Attach(cluster.Server{Store: store}))
		g.awaitRecords(m, 5*time.Second)
		if n := g.logged(snapshotSent) - before; n != 1 {
			t.Errorf("%d snapshots were sent", n)
		}
	})
}

// The leader sends one snapshot at a time, so it must give up on a follower that froze with all of its snapshot in the socket's buffer.
func TestFrozenFollowerDoesNotBlockSnapshots(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 5, storage.SyncEnqueue, *seed)
		g.agree()
		leader := g.leader()
		followers := slices.DeleteFunc(slices.Clone(g.all), func(m *member) bool { return m == leader })
		frozen, other := followers[0], followers[1]
		frozen.loseData()
		g.fill(1 << 20)
		frozen.slowLinks(mbit)
		before := g.logged(snapshotSent)
		frozen.start()
		for g.logged(snapshotSent) == before {
			time.Sleep(100 * time.Millisecond)
		}
		time.Sleep(time.Second)
		frozen.freeze()
		if datadir.SnapshotReady(frozen.dir) {
			t.Fatal("the snapshot has arrived already")
		}
		other.loseData()
		other.start()
		g.awaitRecords(other, 20*time.Second)
		g.heal()
		g.agree()
	})
}

// A vote takes several syncs, which together take longer than an election's timeout.
func TestElectionOnSlowDisks(t *testing.T) {
	for _, latency := range []time.Duration{100 * time.Millisecond, 400 * time.Millisecond} {
		t.Run(latency.String(), func(t *testing.T) {
			settled(t, func(t *testing.T, g *group, leader *member, followers []*member) {
				for _, m := range followers {
					m.slowDisk(diskSpeed{latency: latency})
				}
				leader.end(true)
				begin := time.Now()
				g.store("after the election")
				t.Logf("stored after %v", time.Since(begin))
				leader.start()
			})
		})
	}
}

func TestLargeMessageOnSlowDisksIsNoHang(t *testing.T) {
	settled(t, func(t *testing.T, g *group, leader *member, _ []*member) {
		for _, m := range g.all {
			m.slowDisk(diskSpeed{rate: 3 << 19})
		}
		g.store(strings.Repeat("x", 16<<20))
		if g.leader() != leader {
			t.Error("the leader has changed")
		}
	})
}

func TestTransferWithSlowFollower(t *testing.T) {
	for _, name := range []string{"to it", "to any"} {
		t.Run(name, func(t *testing.T) {
			settled(t, func(t *testing.T, g *group, leader *member, followers []*member) {
				followers[0].slowLinks(4 * mbit)
				g.fill(3 << 20)
				address, want := "", followers[1]
				if name == "to it" {
					address, want = followers[0].at, followers[0]
				}
				node, _ := leader.now()
				done := make(chan error)
				go func() { done <- node.TransferLeadership(address) }()
				if time.Sleep(300 * time.Millisecond); !slices.ContainsFunc(g.all, func(m *member) bool { n, _ := m.now(); return n != nil && n.Leads() }) {
					t.Error("no node leads while the slow follower catches up")
				}
				if err := <-done; err != nil || g.leader() != want {
					t.Errorf("%s leads, want %s: %v", g.leader().at, want.at, err)
				}
			})
		})
	}
}

func TestFullLeaderGivesWayToFastFollower(t *testing.T) {
	settled(t, func(t *testing.T, g *group, leader *member, followers []*member) {
		followers[0].slowLinks(mbit)
		g.fill(3 << 20)
		mend := full(leader)
		defer mend()
		for begin := time.Now(); g.leader() == leader; time.Sleep(100 * time.Millisecond) {
			if _, store := leader.now(); store != nil {
				// A message that is larger than a segment would be refused alone, and leave the disk not full.
				c := store.NewSession()
				if _, err := c.Enqueue(queueName(0), storage.PutRequest{Body: make([]byte, 8<<10)}); err == nil {
					_ = c.Commit() // fails once the disk is full
				}
				c.Close()
			}
			if time.Since(begin) > 10*time.Second {
				t.Fatal("the leader with the full disk still leads")
			}
		}
	})
}
