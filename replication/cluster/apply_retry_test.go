package cluster_test

import (
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/faultfs"
	"qserver/e2e/support/testmode"
	"qserver/storage"
)

// store enqueues messages on the leader in one commit.
func (g *group) store(bodies ...string) {
	g.t.Helper()
	_, store := g.leader().now()
	c := store.NewSession()
	defer c.Close()
	for _, body := range bodies {
		if _, err := c.Enqueue(queueName(0), storage.PutRequest{Body: []byte(body)}); err != nil {
			g.t.Fatal(err)
		}
	}
	if err := c.Commit(); err != nil {
		g.t.Fatal(err)
	}
}

// failApplies lets the store of a node create or extend a segment n more times, and fails further attempts with err. The Raft log keeps working, so the node receives
// entries that it cannot apply. The returned function ends the fault and reports whether it has occurred.
func (m *member) failApplies(n int, err error) (end func() bool) {
	var left atomic.Int64
	left.Store(int64(n))
	m.fs.Inject(func(o faultfs.Op) error {
		if (o.Kind == faultfs.Create || o.Kind == faultfs.Allocate) && strings.HasPrefix(o.Name, "/ulog/") && left.Add(-1) < 0 {
			return err
		}
		return nil
	})
	return func() bool {
		m.fs.Inject(nil)
		return left.Load() < 0
	}
}

// TestApplyIsRetried fails both followers at each point where their stores need more space: before and within runs of one Raft entry and of several.
func TestApplyIsRetried(t *testing.T) {
	messages := func(count, size int) []string { return slices.Repeat([]string{strings.Repeat("x", size)}, count) }
	commits := [][]string{messages(1, 200_000), messages(1, 10), messages(4, 25_000), messages(12, 25_000), messages(1, 128<<10), messages(1, 10)}
	for _, err := range []error{syscall.ENOSPC, syscall.EMFILE} {
		t.Run(err.Error(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := newGroup(t, 3, storage.SyncEnqueue, *seed)
				g.agree()
				behind := 0
				for point, failed := 0, true; failed && !t.Failed(); point += testmode.Size(1, 5) {
					var ends []func() bool
					for _, m := range g.all {
						if m != g.leader() {
							ends = append(ends, m.failApplies(point, err))
						}
					}
					for _, bodies := range commits {
						g.store(bodies...)
					}
					time.Sleep(time.Second) // simulated time for several retries
					_, leader := g.leader().now()
					if _, s := g.follower().now(); s == nil || s.AppliedLSN() < leader.AppliedLSN() {
						behind++
					}
					failed = false
					for _, end := range ends {
						failed = end() || failed
					}
					t.Logf("point %d", point)
					g.agree()
					time.Sleep(2 * time.Second) // the leader learns that the followers have space again
				}
				if behind == 0 {
					t.Error("no apply has failed")
				}
			})
		})
	}
}
