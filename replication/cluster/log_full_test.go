package cluster_test

import (
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/faultfs"
)

// A restarted follower knows no commit index, and Raft passes on none with entries that cannot be stored.
func TestRestartedFollowerFreesItsFullLog(t *testing.T) {
	for name, allocations := range map[string]int64{"between batches": 0, "within a batch": 2, "after a membership change": 0} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g, leader, m, _ := settledGroup(t)
				for range 50 {
					g.store(strings.Repeat("x", 25_000))
				}
				if node, _ := leader.now(); name == "after a membership change" {
					g.require(node.RepeatMembership())
					time.Sleep(time.Second)
				}
				g.agree()
				m.end(false)
				g.store(strings.Repeat("x", 900_000))
				reconnect := cut(g, m.links(true, true))
				m.start()
				time.Sleep(time.Second)
				var used atomic.Int64
				m.fs.Inject(func(o faultfs.Op) error {
					if o.Kind == faultfs.Allocate && strings.HasPrefix(o.Name, "/cluster/log/") && used.Add(1) > allocations {
						return syscall.ENOSPC
					}
					return nil
				})
				reconnect()
				time.Sleep(5 * time.Second)
				if names, err := m.fs.ReadDir("/cluster/log"); err != nil || len(names) > 6 {
					t.Errorf("the Raft log has %d segments, want at most 6 (%v)", len(names), err)
				}
				m.fs.Inject(nil)
				m.end(true)
				m.start()
				g.agree()
			})
		})
	}
}
