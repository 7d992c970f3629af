package cluster_test

import (
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/testmode"
	"qserver/storage"
	"qserver/storage/queue"
	"qserver/storage/settings"
)

var orderedQueue = []byte("hooks")

// orderedJobs is what the workers of ordered message groups have seen.
type orderedJobs struct {
	t *testing.T

	mu                     simulatedMutex // held during an ack, which may wait for the cluster
	groups                 []orderedGroup
	started, repeated, due int // first deliveries; further ones; all messages
}

// simulatedMutex has a capacity of one. Unlike a sync.Mutex, it lets simulated time advance while a goroutine waits for it.
type simulatedMutex chan struct{}

func (m simulatedMutex) Lock()   { m <- struct{}{} }
func (m simulatedMutex) Unlock() { <-m }

type orderedGroup struct {
	next     int      // the number of the first message that was never delivered
	running  bool     // no worker has asked to ack or bury the one before it
	receipts []uint64 // of that one
}

// delivered checks a delivery against the earlier ones of its group.
func (o *orderedJobs) delivered(c *storage.Session, d storage.Delivery) (g *orderedGroup, n int) {
	o.mu.Lock()
	defer o.mu.Unlock()
	var group int
	fmt.Sscan(string(d.Body), &group, &n)
	g = &o.groups[group]
	for _, receipt := range g.receipts {
		if _, err := c.Info(orderedQueue, storage.Pick{Receipt: receipt}); err == nil {
			o.t.Errorf("group %d has the valid receipts %d and %d", group, receipt, d.Receipt)
		}
	}
	switch {
	case n == g.next-1:
		o.repeated++
	case n == g.next && !g.running:
		o.started++
		g.next, g.receipts = n+1, nil
	default:
		o.t.Errorf("group %d: message %d follows message %d, which is running: %v", group, n, g.next-1, g.running)
	}
	g.running, g.receipts = true, append(g.receipts, d.Receipt)
	return g, n
}

// work takes jobs of the given mean duration, and ends them on whichever node leads then. One in ten fails.
func (o *orderedJobs) work(l *load, rng *rand.Rand, mean time.Duration) {
	var end func(*storage.Session) error
	l.until(func(_ *storage.Store, c *storage.Session) error {
		if end != nil {
			err := end(c)
			if err != nil && !errors.Is(err, storage.ErrNotFound) {
				return err
			}
			end = nil
			return c.Commit()
		}
		d, ok, err := c.Reserve(orderedQueue, storage.ReserveOptions{Lease: 3 * time.Second})
		if err = errors.Join(err, c.Commit()); err != nil || !ok {
			time.Sleep(50 * time.Millisecond)
			return err
		}
		g, n := o.delivered(c, d)
		time.Sleep(time.Duration(rng.ExpFloat64() * float64(mean)))
		pick, outcome := storage.Pick{Receipt: d.Receipt}, rng.IntN(50)
		end = func(c *storage.Session) error {
			switch outcome {
			case 0: // the worker has crashed
				return nil
			case 1:
				return c.Release(orderedQueue, pick, 0)
			case 2, 3:
				return c.End(orderedQueue, pick, queue.Report{Cause: queue.CauseFailed, Position: settings.PositionBack})
			}
			o.mu.Lock()
			defer o.mu.Unlock()
			var err error
			if outcome == 4 {
				err = c.End(orderedQueue, pick, queue.Report{Cause: queue.CauseFailed, Retry: queue.RetryNever})
			} else {
				err = c.Ack(orderedQueue, pick)
			}
			g.running = g.running && (err != nil || n != g.next-1)
			return err
		}
		return nil
	})
}

// TestOrderedGroupsThroughLeaderChanges has 50 groups, one kill and one transfer for each of -cluster.rounds.
func TestOrderedGroupsThroughLeaderChanges(t *testing.T) {
	const each, workers = 8, 10
	n := cmp.Or(*rounds, testmode.Size(2, 1))
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 3, storage.SyncEnqueue, *seed)
		g.agree()
		o := &orderedJobs{t: t, mu: make(simulatedMutex, 1), groups: make([]orderedGroup, 50*n), due: 50 * n * each}
		_, s := g.leader().now()
		g.require(s.ChangeSettings(settings.Scope{Name: string(orderedQueue)}, func(v *settings.Values) error { return v.Parse("backoff", "fixed:2s") }))
		c := s.NewSession()
		for i := range o.due {
			_, err := c.Enqueue(orderedQueue, storage.PutRequest{Body: fmt.Append(nil, i/each, i%each), Group: fmt.Sprint(i / each), GroupLimit: settings.GroupOrdered})
			g.require(err)
		}
		g.require(c.Commit())
		c.Close()

		l := &load{g: g, stop: make(chan struct{})}
		t.Cleanup(l.halt)
		for i := range uint64(workers) {
			l.wg.Go(func() { o.work(l, rand.New(rand.NewPCG(*seed, i)), 300*time.Millisecond) })
		}
		await := func(what string, done func() bool) {
			for begin := time.Now(); !done(); time.Sleep(20 * time.Millisecond) {
				if time.Since(begin) > 5*time.Minute {
					t.Fatalf("waiting in vain for %s", what)
				}
			}
		}
		for i := range 2 * n {
			await("deliveries", func() bool {
				o.mu.Lock()
				defer o.mu.Unlock()
				return o.started > (i+1)*o.due/(2*n+1)
			})
			if m := g.leader(); i%2 == 0 {
				m.end(true)
				g.pause(2 * time.Second)
				m.start()
			} else {
				node, _ := m.now()
				g.require(node.TransferLeadership(""))
			}
			g.whole()
		}
		await("the last acks", func() bool {
			_, s := g.leader().now()
			return s.Stats().Items == 0
		})
		l.halt()
		if t.Logf("%d messages, %d repeated deliveries", o.started, o.repeated); o.started != o.due || o.repeated == 0 {
			t.Errorf("want %d messages, and some repeats", o.due)
		}
		g.agree()
	})
}
