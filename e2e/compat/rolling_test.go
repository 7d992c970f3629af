//go:build e2e

package compat

import (
	"context"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/bradfitz/gomemcache/memcache"

	"qserver/e2e/support/harness"
)

// load is a producer and two slower workers for each server, so that a backlog crosses every restart.
type load struct {
	t    *testing.T
	stop func()

	lastID, enqueues, acks  atomic.Int64
	stored, received, acked sync.Map // sets of bodies
}

func startLoad(t *testing.T, servers ...*server) *load {
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	l := &load{t: t, stop: func() { cancel(); wg.Wait() }}
	t.Cleanup(l.stop)
	repeat := func(c *memcache.Client, pause time.Duration, step func(*memcache.Client) error) {
		wg.Go(func() {
			defer c.Close()
			for ; ctx.Err() == nil; time.Sleep(pause) {
				if step(c) != nil {
					c.Close()
					time.Sleep(20 * time.Millisecond)
				}
			}
		})
	}
	for _, s := range servers {
		repeat(s.client(), 2*time.Millisecond, l.enqueue)
		repeat(s.client(), 6*time.Millisecond, l.work)
		repeat(s.client(), 6*time.Millisecond, l.workPlainly)
	}
	l.awaitProgress()
	return l
}

func (l *load) enqueue(c *memcache.Client) error {
	body := strconv.FormatInt(l.lastID.Add(1), 10)
	if err := c.Set(&memcache.Item{Key: "load", Value: []byte(body)}); err != nil {
		return err
	}
	l.stored.Store(body, true)
	l.enqueues.Add(1)
	return nil
}

// workPlainly acks without a receipt. A restart may repeat such a job, but must not lose one.
func (l *load) workPlainly(c *memcache.Client) error {
	item, err := c.Get("load")
	if err != nil {
		return err
	}
	l.received.Store(string(item.Value), true)
	return c.Delete("load")
}

// work acks by receipt, which is final.
func (l *load) work(c *memcache.Client) error {
	item, err := c.Get("load")
	if err != nil {
		return err
	}
	body := string(item.Value)
	l.received.Store(body, true)
	if err := c.Delete("load/id=" + strconv.FormatUint(item.CasID, 10)); err != nil {
		return err
	}
	if _, twice := l.acked.Swap(body, true); twice {
		l.t.Errorf("job %s was acked twice", body)
	}
	l.acks.Add(1)
	return nil
}

func (l *load) awaitProgress() {
	l.t.Helper()
	enqueues, acks := l.enqueues.Load()+50, l.acks.Load()+50
	harness.Eventually(l.t, "enqueues and acks", func() bool { return l.enqueues.Load() >= enqueues && l.acks.Load() >= acks })
}

// finish drains the queue at s, and checks that every acknowledged enqueue was delivered.
func (l *load) finish(s *server) {
	l.stop()
	c := s.client()
	harness.Eventually(l.t, "an empty queue", func() bool {
		for l.work(c) == nil {
		}
		// add succeeds only if the queue has no message, not even a reserved one.
		return c.Add(&memcache.Item{Key: "load", Value: []byte("last")}) == nil
	})
	for body := range l.stored.Range {
		if _, ok := l.received.Load(body); !ok {
			l.t.Errorf("job %s is lost", body)
		}
	}
	l.t.Logf("%d jobs", l.enqueues.Load())
}

// restart replaces the binary of s.
func (l *load) restart(s *server, binary string) {
	s.stop(syscall.SIGTERM)
	l.awaitProgress() // so that it has to catch up
	s.start(binary)
}

// A cluster under traffic rolls to this version and back to the previous release, and loses no job.
func TestRollingUpgradeAndRollbackOfCluster(t *testing.T) {
	parallel(t)
	old, binary, dir := previousBinary(t), harness.Binary(t), t.TempDir()
	addresses := harness.NewCluster(t, 3).Peers
	nodes := startCluster(t, old, dir, addresses)
	fill(t, awaitLeader(t, old, nodes), previous)
	l := startLoad(t, nodes...)
	lead := func(i int) {
		harness.Eventually(t, "a leadership transfer", func() bool {
			run(t, old, "cluster", "lead", addresses[i], "-admin", nodes[i].HTTP)
			return slices.Index(nodes, awaitLeader(t, binary, nodes)) == i
		})
		l.awaitProgress()
	}
	// Each version leads the other, both as the minority and as the majority.
	for i, n := range nodes {
		lead(len(nodes) - 1)
		awaitFormat(t, newestFormat(previous), nodes[:i]...)
		l.restart(n, binary)
		awaitLeader(t, binary, nodes)
		lead(i)
	}
	awaitFormat(t, newestFormat(previous), nodes...)
	consume(t, nodes[0], previous)

	// Each node is rolled back while it leads, and then leads again.
	for i, n := range slices.Backward(nodes) {
		l.restart(n, old)
		awaitLeader(t, old, nodes)
		lead(i)
		lead(max(i-1, 0))
	}
	l.finish(nodes[0])
	awaitSameRecords(t, nodes...)
	keptOwnData(t, dir)
}

func TestRollingUpgradeOfPair(t *testing.T) {
	parallel(t)
	old, binary := previousBinary(t), harness.Binary(t)
	a := newServer(t, t.TempDir(), "-sid", "1").start(old)
	b := newSlave(t, t.TempDir(), a).start(old)
	fill(t, a, previous)
	l := startLoad(t, a, b)
	catchUp := func(master, slave *server) {
		l.awaitProgress()
		lsn := master.position().LSN
		harness.Eventually(t, "the slave to catch up", func() bool { return slave.position().LSN >= lsn })
	}
	switchOver := func(from, to *server) {
		catchUp(from, to)
		mustRun(t, binary, "follow", "-admin", from.HTTP, to.HTTP)
		catchUp(to, from)
	}
	l.restart(b, binary)
	switchOver(a, b)
	awaitFormat(t, newestFormat(previous), b)
	l.restart(a, binary)
	awaitFormat(t, newestFormat(previous), a, b)
	switchOver(b, a)
	l.finish(a)
	consume(t, a, previous)
	awaitSameRecords(t, a, b)
}
