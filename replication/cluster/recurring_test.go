package cluster_test

import (
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"runtime/debug"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/testmode"
	"qserver/replication/cluster"
	"qserver/storage"
	"qserver/storage/settings"
)

var schedules = flag.Uint64("cluster.schedules", 0, "how many consecutive seeds TestScheduler runs; 0: a few")

// TestScheduler overlaps random faults, late messages and crashes inside recoveries. Raft's invariants must hold throughout. Afterwards the
// cluster must recover by itself, with every confirmed job. The simulated power cuts do not affect the tree.
func TestScheduler(t *testing.T) {
	first, count, steps := testmode.Seed(t), *schedules, testmode.Size(60, 15)
	if count == 0 {
		count = testmode.Size[uint64](3, 1)
	}
	for seed := first; seed < first+count; seed++ {
		if !t.Run(fmt.Sprint(seed), func(t *testing.T) { synctest.Test(t, func(t *testing.T) { runRecurringJob(t, seed, steps) }) }) {
			t.Logf("to replay: QSERVER_TEST_FULL=%s QSERVER_TEST_SEED=%d go test ./replication/cluster "+
				"-run '^TestScheduler$' -cluster.schedules 1 -count 50 -failfast", testmode.Size("1", ""), seed)
		}
	}
}

// schedule is one run of TestScheduler.
type schedule struct {
	g        *group
	messages *scheduler
	tasks    sync.WaitGroup
	setAside bool // once per run: a second lost disk could be a lost majority
}

func runRecurringJob(t *testing.T, seed uint64, steps int) {
	seeds := rand.New(rand.NewPCG(seed, 1))
	fork := func() *rand.Rand { return rand.New(rand.NewPCG(seeds.Uint64(), 0)) } // so that the course of a run does not change later choices
	s := &schedule{messages: &scheduler{rng: fork(), counts: make(map[string]int)}}
	g := newGroup(t, oneOf(seeds, 3, 3, 3, 5), oneOf(seeds, storage.SyncAlways, storage.SyncEnqueue), seed, func(m *member) {
		if s.g == nil {
			s.g, s.messages.g = m.g, m.g
		}
		m.keepLog = 64 << 10 // a short absence then needs a snapshot
		m.supervisor = &supervisor{scheduler: s.messages, m: m, orders: make(chan outage), dice: fork(), lostPower: make(chan struct{})}
	})
	time.AfterFunc(15*time.Minute, func() { // the nodes' timers would keep a deadlocked simulation running
		g.logMu.Lock()
		debug.SetTraceback("all")
		panic(fmt.Sprintf("seed %d hangs\n%s", seed, g.log.String()))
	})
	g.agree()
	time.Sleep(11 * time.Second) // the log is retained for a while after the first snapshots
	checkJobs := g.mixedLoad(fork)

	crashRate := oneOf(seeds, 0, 0.05, 0.15)
	for _, m := range g.all {
		v, rng := m.supervisor, fork()
		m.slowDisk(diskSpeed{latency: anyDuration(rng, time.Millisecond, 40*time.Millisecond)})
		v.locked(func() { v.crashRate = crashRate })
		s.tasks.Go(func() { v.run(rng) })
	}
	// The rare requests have rules for the whole run, because they would hardly ever meet a short one.
	for _, kind := range []cluster.MessageKind{cluster.InstallSnapshot, cluster.TimeoutNow, cluster.RequestVote} {
		s.messages.add(holdRule{links: g.allLinks(), kinds: []cluster.MessageKind{kind}, requests: true, until: time.Now().Add(time.Hour),
			share: oneOf(seeds, 0, 0.2, 0.5), resets: oneOf(seeds, 0.0, 1), file: oneOf(seeds, "/cluster/votes", "/cluster/snapshot", noFile),
			limit: anyDuration(seeds, 500*time.Millisecond, 12*time.Second)})
	}
	longestPause := oneOf(seeds, time.Second, 2*time.Second, 3*time.Second)
	for i := 0; i < steps && !t.Failed(); i++ {
		s.step(fork())
		time.Sleep(anyDuration(seeds, 20*time.Millisecond, longestPause))
	}

	g.note("the faults end")
	s.messages.stop()
	for _, m := range g.all {
		v := m.supervisor
		v.locked(func() { v.crashRate, v.stepsLeft, v.fullUntil = 0, 0, time.Time{} })
		close(v.orders)
	}
	s.tasks.Wait()
	g.heal()
	t.Log(s.messages)
	g.whole()
	checkJobs()
	g.agree()
}

func (g *group) allLinks() (list []link) {
	for _, m := range g.all {
		list = append(list, m.links(false, true)...)
	}
	return list
}

// step begins one fault, and does not wait for its end.
func (s *schedule) step(rng *rand.Rand) {
	g := s.g
	leader := oneOf(rng, g.all...)
	for _, m := range g.all {
		if node, _ := m.now(); node != nil && node.Leads() {
			leader = m
		}
	}
	m := oneOf(rng, leader, oneOf(rng, g.all...), oneOf(rng, g.all...))
	one := oneOf(rng, m.links(false, true)...)
	links := oneOf(rng, m.links(true, true), m.links(true, false), m.links(false, true), []link{one}, []link{one, {one.to, one.from}})
	lasts := anyDuration(rng, 100*time.Millisecond, 4*time.Second)
	switch n := rng.IntN(100); {
	case n < 40:
		s.messages.holdOn(rng, links)
	case n < 50:
		g.note("cutting %v for %v", links, lasts)
		mend := cut(g, links)
		s.tasks.Go(func() {
			time.Sleep(lasts)
			mend()
		})
	case n < 64:
		o := outage{lasts: lasts, crash: rng.IntN(3) > 0, setAside: rng.IntN(8) == 0 && !s.setAside}
		if m.supervisor.order(o) {
			g.note("stopping %s for %v; crash: %v", m.at, lasts, o.crash)
			s.setAside = s.setAside || o.setAside
		}
	case n < 67:
		g.note("the disk of %s is full for %v", m.at, lasts)
		m.supervisor.locked(func() { m.supervisor.fullUntil = time.Now().Add(lasts) })
	case n < 84:
		if node, _ := leader.now(); node != nil {
			to := oneOf(rng, "", oneOf(rng, leader.links(false, true)...).to)
			g.note("%s transfers leadership to %q", leader.at, to)
			s.tasks.Go(func() { g.note("the transfer from %s returns %v", leader.at, node.TransferLeadership(to)) })
		}
	default:
		for _, m := range g.all {
			if node, _ := m.now(); rng.IntN(3) > 0 && node != nil && node.HasLeader() {
				s.tasks.Go(func() { _ = node.CompactLog() }) // any other fault can make it fail
			}
		}
	}
}

// mixedLoad starts clients with plain jobs, ordered groups and job keys. check requires a healthy cluster, and stops them.
func (g *group) mixedLoad(fork func() *rand.Rand) (check func()) {
	l := &load{history: newHistory(g.t, g.sync == storage.SyncAlways), g: g, stop: make(chan struct{})}
	g.t.Cleanup(l.halt)
	l.wg.Go(func() { l.enqueue(0, 100*time.Millisecond, 4, 20<<10) })
	l.wg.Go(func() { l.enqueue(1, 200*time.Millisecond, 20, 150<<10) })
	for i := range 2 {
		l.wg.Go(func() { l.take(i, 50*time.Millisecond) })
	}
	return l.addGroupsAndKeys(300*time.Millisecond, fork)
}

// addGroupsAndKeys adds clients with ordered groups and job keys. check replaces l.end.
func (l *load) addGroupsAndKeys(meanJob time.Duration, fork func() *rand.Rand) (check func()) {
	const groups, each = 4, 10
	g := l.g
	ordered := &orderedJobs{t: g.t, mu: make(simulatedMutex, 1), groups: make([]orderedGroup, groups), due: groups * each}
	g.onLeader("enqueue the groups", func(_ *storage.Store, c *storage.Session) (err error) {
		for i := 0; i < ordered.due && err == nil; i++ {
			_, err = c.Enqueue(orderedQueue, storage.PutRequest{Body: fmt.Append(nil, i/each, i%each), Group: fmt.Sprint(i / each), GroupLimit: settings.GroupOrdered})
		}
		return err
	})
	for range 2 {
		rng := fork()
		l.wg.Go(func() { ordered.work(l, rng, meanJob) })
	}
	var keyed keyedJobs
	l.wg.Go(func() { keyed.update(l) })
	return func() {
		g.onLeader("finish the groups", func(*storage.Store, *storage.Session) error {
			ordered.mu.Lock()
			defer ordered.mu.Unlock()
			if ordered.started < ordered.due {
				return fmt.Errorf("%d of %d jobs were delivered", ordered.started, ordered.due)
			}
			return nil
		})
		l.halt()
		time.Sleep(5 * time.Second) // simulated time in which the last late messages may still change the leader
		g.onLeader("enqueue after the faults", func(_ *storage.Store, c *storage.Session) error {
			_, err := c.Enqueue([]byte("last"), storage.PutRequest{})
			return err
		})
		l.end()
		keyed.check(g)
	}
}

var keyedQueue = []byte("keyed")

// keyedJobs has the last confirmed version of the job of each key.
type keyedJobs [8]int

func (k *keyedJobs) update(l *load) {
	version := 0
	l.until(func(_ *storage.Store, c *storage.Session) error {
		time.Sleep(200 * time.Millisecond)
		version++
		key := version % len(k)
		_, err := c.Enqueue(keyedQueue, storage.PutRequest{Body: fmt.Append(nil, version), Key: fmt.Sprint(key), Group: fmt.Sprint(version / 20)})
		if err = errors.Join(err, c.Commit()); err == nil {
			k[key] = version
		}
		return err
	})
}

// check requires one job per key, in the confirmed version or a later one.
func (k *keyedJobs) check(g *group) {
	_, store := g.leader().now()
	c := store.NewSession()
	defer c.Close()
	var found keyedJobs
	for {
		d, ok, err := c.Reserve(keyedQueue, storage.ReserveOptions{})
		if g.require(err); !ok {
			break
		}
		var version int
		fmt.Sscan(string(d.Body), &version)
		key := version % len(k)
		if found[key] != 0 {
			g.t.Errorf("key %d has two jobs, in versions %d and %d", key, found[key], version)
		}
		found[key] = version
	}
	for key, confirmed := range k {
		if found[key] < confirmed {
			g.t.Errorf("key %d has version %d, but version %d was confirmed", key, found[key], confirmed)
		}
	}
}
