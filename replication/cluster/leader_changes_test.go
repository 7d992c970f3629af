package cluster_test

import (
	"testing"
	"time"

	"qserver/replication/cluster"
)

// wantChanges checks the counts of some nodes, once they have had time to inform each other.
func (g *group) wantChanges(want cluster.LeaderChanges, members ...*member) {
	g.t.Helper()
	time.Sleep(5 * time.Second)
	for _, m := range members {
		if got := m.running().LeaderChanges(); got != want {
			g.t.Errorf("%s counts %+v, want %+v", m.at, got, want)
		}
	}
}

func TestEveryNodeCountsEachLeaderChange(t *testing.T) {
	for _, tt := range []struct {
		name      string
		unplanned int64
		change    func(g *group, leader, a, b *member)
	}{
		{"a transfer", 0, func(g *group, leader, a, _ *member) { g.require(leader.running().TransferLeadership(a.at)) }},
		{"a transfer that a node misses", 0, func(g *group, leader, a, b *member) {
			g.wires.set(true, b.links(true, true)...)
			g.require(leader.running().TransferLeadership(a.at))
		}},
		{"the leader is frozen", 1, func(_ *group, leader, _, _ *member) { leader.freeze() }},
		{"the same node is elected again", 1, func(g *group, leader, a, b *member) {
			g.wires.set(true, a.links(true, true)...)
			g.store("a lacks this, so it cannot win")
			g.wires.set(true, b.links(true, true)...)
			time.Sleep(5 * time.Second)
			g.wires.set(false, link{leader.at, a.at}, link{a.at, leader.at})
			if g.leader() != leader {
				g.t.Error("another node leads")
			}
		}},
		{"the leader gives way for its disk", 1, func(g *group, leader, _, _ *member) {
			slowDisks(100*time.Millisecond, leader)
			g.enqueueFor(8*time.Second, 10)
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			settled(t, func(t *testing.T, g *group, leader *member, followers []*member) {
				g.wantChanges(cluster.LeaderChanges{}, g.all...)
				tt.change(g, leader, followers[0], followers[1])
				time.Sleep(5 * time.Second)
				g.heal()
				g.wantChanges(cluster.LeaderChanges{Total: 1, Unplanned: tt.unplanned}, g.all...)
			})
		})
	}
}

func TestRestartsAreNoUnplannedLeaderChanges(t *testing.T) {
	settled(t, func(t *testing.T, g *group, _ *member, _ []*member) {
		for range 3 {
			leader := g.leader()
			leader.end(false)
			leader.start()
			time.Sleep(5 * time.Second)
			for _, m := range g.all {
				if got := m.running().LeaderChanges(); got.Unplanned != 0 || (got.Total == 0) != (m == leader) {
					t.Errorf("after a restart of %s, %s counts %+v", leader.at, m.at, got)
				}
			}
		}

		for _, m := range g.all {
			m.end(true)
		}
		for _, m := range g.all {
			m.start()
		}
		g.leader()
		g.wantChanges(cluster.LeaderChanges{}, g.all...)
	})
}

func TestFrequentLeaderChangesOutliveCrashesAndThenEnd(t *testing.T) {
	settled(t, func(t *testing.T, g *group, _ *member, _ []*member) {
		wantFrequent := func(want int) {
			t.Helper()
			for _, m := range g.all {
				status := m.running().Status(t.Context())
				if status.FrequentLeaderChanges != want || status.Err() != nil {
					t.Errorf("%s reports %d changes and the error %v, want %d and none",
						m.at, status.FrequentLeaderChanges, status.Err(), want)
				}
			}
		}

		for _, want := range []int{0, 0, 3, 4} {
			leader := g.leader()
			leader.end(true)
			g.leader()
			leader.start()
			time.Sleep(5 * time.Second)
			wantFrequent(want)
		}

		for _, m := range g.all {
			m.running().AgeLeaderChanges(29 * time.Minute)
		}
		wantFrequent(4)
		time.Sleep(time.Minute)
		wantFrequent(0)
	})
}
