package cluster_test

import (
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/faultfs"
	"qserver/storage"
)

func TestLeaderResumesAfterFailedTransfer(t *testing.T) {
	// Each case breaks the target, and calls transfer.
	for name, run := range map[string]func(target *member, transfer func()){
		"target is cut off": func(target *member, transfer func()) {
			target.g.wires.set(true, target.links(true, true)...)
			transfer()
		},
		"target hangs and then disappears": func(target *member, transfer func()) {
			g, free := target.g, make(chan struct{})
			defer close(free)
			target.hang(free)
			g.store("unsynced")
			transfer()
			g.leader()
			transfer()
			g.wires.set(true, target.links(true, true)...)
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := newGroup(t, 3, storage.SyncEnqueue, *seed)
				time.Sleep(10 * time.Second)
				leader := g.leader()
				node, _ := leader.now()
				target := g.all[(slices.Index(g.all, leader)+1)%3]
				var began time.Time
				run(target, func() {
					began = time.Now()
					if node.TransferLeadership(target.at) == nil {
						t.Error("the transfer succeeded")
					}
				})
				g.leader()
				if outage := time.Since(began); outage > 2*time.Second {
					t.Errorf("no leader for %v", outage)
				}
				g.heal()
				g.agree()
			})
		})
	}
}

// The server that should react to the failed vote is itself waiting for Raft.
func TestDiskFailsWhileLeaderStops(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, leader, _, _ := settledGroup(t)
		node, _ := leader.now()
		leader.fs.Inject(func(o faultfs.Op) error {
			if strings.HasPrefix(o.Name, "/cluster/votes") && o.Kind == faultfs.Sync {
				return syscall.EIO
			}
			return nil
		})
		defer time.AfterFunc(time.Minute, func() {
			t.Error("the leader does not stop")
			node.Abandon()
		}).Stop()
		leader.end(false)
		g.store("second")
	})
}

// A former leader keeps idle connections, which are dead once the other nodes have restarted.
func TestTransferBackAfterRollingRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, first, second, third := settledGroup(t)
		restart := func(m *member) {
			m.end(false)
			m.start()
			time.Sleep(2 * time.Second)
		}
		g.require(first.running().TransferLeadership(second.at))
		restart(third)
		g.require(second.running().TransferLeadership(third.at))
		restart(second)
		before := third.running().CurrentTerm()
		g.require(third.running().TransferLeadership(first.at))
		if elections := first.running().CurrentTerm() - before; elections != 1 {
			t.Errorf("the transfer took %d elections", elections)
		}
	})
}
