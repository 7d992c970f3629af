package cluster_test

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/storage"
)

const tooOld = "runs qserver 1.8, but 2.0 replicates only with 1.9 or later: upgrade to 1.9 first, or stop all nodes"

func (m *member) restartAs(version string) {
	m.end(false)
	m.version = version
	m.start()
}

func TestFollowerBefore19GetsNoRecords(t *testing.T) {
	simulateMembers(t, 3, func(g *group, leader *member, followers []*member) {
		g.settle()
		old := followers[0]
		old.restartAs("1.8.0")
		time.Sleep(time.Second)
		g.store("only two nodes get this")
		time.Sleep(5 * time.Second)

		_, oldStore := old.now()
		_, leaderStore := leader.now()
		if oldStore.AppliedLSN() >= leaderStore.AppliedLSN() {
			g.t.Errorf("the 1.8 node has all %d records, want it to lack the last", oldStore.AppliedLSN())
		}
		for _, member := range leader.running().Status(g.t.Context()).Members {
			if refused := strings.Contains(member.Error, tooOld); refused != (member.Address == old.at) {
				g.t.Errorf("%s has the error %q, want a refusal only of %s", member.Address, member.Error, old.at)
			}
		}

		old.restartAs("1.9.0")
		g.agree()
	})
}

// The two nodes would be a majority, and either could win.
func TestNodeBefore19FormsNoMajorityWithThisRelease(t *testing.T) {
	simulateMembers(t, 3, func(g *group, leader *member, followers []*member) {
		g.settle()
		for _, m := range g.all {
			m.end(true)
		}

		old, upgraded := leader, followers[0]
		old.restartAs("1.8.0")
		time.Sleep(time.Second)
		upgraded.start()
		for range 100 {
			time.Sleep(100 * ms)
			if old.holdsLease() || upgraded.holdsLease() {
				g.t.Fatal("a leader was elected")
			}
		}
		if advice := upgraded.running().Status(g.t.Context()).Advice; !strings.Contains(advice, tooOld) {
			g.t.Errorf("got the advice %q, want %q", advice, tooOld)
		}

		old.restartAs("1.9.0")
		g.store("the two elect a leader")
	})
}

func TestNoClusterIsCreatedWithNodeBefore19(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 3, storage.SyncEnqueue, *seed, func(m *member) {
			if m == m.g.all[2] {
				m.version = "1.8.0"
			}
		})
		time.Sleep(5 * time.Second)

		status := g.all[0].running().Status(t.Context())
		if status.Role != "joining" || !strings.Contains(status.Reason, tooOld) {
			t.Errorf("got the role %q and the reason %q, want joining and %q", status.Role, status.Reason, tooOld)
		}
	})
}
