package cluster_test

import (
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/faultfs"
	"qserver/e2e/support/testmode"
	"qserver/replication/cluster"
	"qserver/storage"
)

var errStarting = errors.New("the node is starting")

// check is qserver cluster on this node.
func (m *member) check() (cluster.Status, error) {
	ctx := m.g.t.Context()
	s, err := cluster.Check(ctx, func() (cluster.Status, error) {
		node, _ := m.now()
		if node == nil {
			return cluster.Status{}, errStarting
		}
		return node.Status(ctx), nil
	})
	if err == nil {
		err = s.Err()
	}
	return s, err
}

// probe is the readiness probe of this node's pod.
func (m *member) probe() error {
	node, _ := m.now()
	if node == nil {
		return errStarting
	}
	return node.CaughtUp(m.g.t.Context())
}

// sees returns what this node reports about another.
func (m *member) sees(other *member) cluster.MemberStatus {
	s, _ := m.check()
	for _, status := range s.Members {
		if status.Address == other.at {
			return status
		}
	}
	return cluster.MemberStatus{}
}

// roles returns the leader and the followers of three nodes, once they agree.
func (g *group) roles() (leader, a, b *member) {
	g.store("first")
	g.agree()
	leader = g.leader()
	followers := slices.DeleteFunc(slices.Clone(g.all), func(m *member) bool { return m == leader })
	return leader, followers[0], followers[1]
}

// miss enqueues so many messages of 10 KB while a node is stopped. The Raft log retains them unless it is compacted.
func (g *group) miss(m *member, count int) {
	m.end(false)
	for range count {
		g.store(strings.Repeat("x", 10_000))
	}
}

// produce enqueues a message of this size at every interval until the test ends. pause returns how long ago the last one was stored.
func (g *group) produce(size int, interval time.Duration) (pause func() time.Duration) {
	var last atomic.Int64
	last.Store(time.Now().UnixNano())
	l := &load{g: g, stop: make(chan struct{})}
	l.wg.Go(func() {
		l.until(func(_ *storage.Store, c *storage.Session) error {
			time.Sleep(interval)
			_, err := c.Enqueue(queueName(1), storage.PutRequest{Body: make([]byte, size)})
			if err == nil {
				err = c.Commit()
			}
			if err == nil {
				last.Store(time.Now().UnixNano())
			}
			return err
		})
	})
	g.t.Cleanup(func() {
		g.heal()
		l.halt()
	})
	return func() time.Duration { return time.Since(time.Unix(0, last.Load())) }
}

// hindrances keep a follower from standing in for the other. state is how the leader must report it; mend is nil if it recovers without help.
var hindrances = []struct {
	name, state string
	do          func(g *group, m *member) (mend func())
}{
	{"log over a slow link", cluster.StateCatchingUp, func(g *group, m *member) func() {
		g.miss(m, 260)
		m.slowLinks(mbit)
		m.start()
		return nil
	}},
	{"snapshot over a slow link", cluster.StateCatchingUp, func(g *group, m *member) func() {
		g.miss(m, 200)
		m.fs, m.dir = faultfs.New(), g.t.TempDir()
		m.slowLinks(mbit)
		m.start()
		return nil
	}},
	{"slow disk", cluster.StateCatchingUp, func(g *group, m *member) func() {
		g.miss(m, 260)
		m.slowDisk(diskSpeed{10 * time.Millisecond, 128 << 10})
		m.start()
		return nil
	}},
	{"hung disk", cluster.StateFaulty, func(g *group, m *member) func() {
		free := make(chan struct{})
		m.hang(free)
		g.store("missed")
		return sync.OnceFunc(func() { close(free) })
	}},
	{"cannot apply entries", cluster.StateStalled, func(g *group, m *member) func() {
		end := m.failApplies(0, syscall.EMFILE)
		g.store(strings.Repeat("x", 200_000))
		return func() { end() }
	}},
	{"full disk", cluster.StateStalled, func(g *group, m *member) func() {
		mend := full(m)
		g.store(strings.Repeat("x", 500_000))
		return mend
	}},
	{"frozen", cluster.StateUnreachable, func(g *group, m *member) func() { return m.freeze() }},
}

// A follower is hindered, and another node stops as soon as the documented check or all probes allow it. Enqueues must continue.
func TestNodeStopsWithoutOutageOnceAllowed(t *testing.T) {
	for i, h := range hindrances {
		for j, gate := range []string{"check", "probes"} {
			if testmode.Reduced() && (i%2 == 0 || j != i/2%2) {
				continue
			}
			t.Run(h.name+"/"+gate, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					g := newGroup(t, 3, storage.SyncEnqueue, *seed)
					leader, hindered, other := g.roles()
					pause := g.produce(100, 200*time.Millisecond)
					if mend := h.do(g, hindered); mend != nil {
						t.Cleanup(mend)
						time.AfterFunc(10*time.Second, mend)
					}
					time.Sleep(100 * time.Millisecond)
					allowed := func() error {
						if gate == "probes" {
							return errors.Join(leader.probe(), other.probe(), hindered.probe())
						}
						_, err := []*member{leader, hindered, other}[(i+int(*seed))%3].check()
						return err
					}
					begin := time.Now()
					for err := allowed(); err != nil; err = allowed() {
						if time.Since(begin) > 2*time.Minute {
							t.Fatalf("no node may stop after two minutes: %v", err)
						}
						time.Sleep(100 * time.Millisecond)
					}
					t.Logf("allowed after %v", time.Since(begin))
					next := []*member{other, leader}[(i+j)%2]
					var stopping sync.WaitGroup
					stopping.Go(func() { next.end(false) })
					defer stopping.Wait()
					for range 50 {
						if time.Sleep(100 * time.Millisecond); pause() > 2500*time.Millisecond {
							t.Fatalf("nothing was stored for %v after %s stopped", pause(), next.at)
						}
					}
				})
			})
		}
	}
}

// A follower that does not advance is reported as a fault by every node. One that advances is catching up, however long that takes.
func TestFollowerIsStalledOnlyWithoutProgress(t *testing.T) {
	for i, h := range hindrances {
		if testmode.Reduced() && (i%2 == 1 || i == 0) { // the test above has the odd ones
			continue
		}
		t.Run(h.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := newGroup(t, 3, storage.SyncEnqueue, *seed)
				leader, hindered, other := g.roles()
				g.produce(100, time.Second)
				mend := h.do(g, hindered)
				if mend != nil {
					time.Sleep(25 * time.Second)
					for _, m := range []*member{leader, other} {
						if got := m.sees(hindered); got.State != h.state || got.Error == "" || got.LagMS < 20_000 {
							t.Errorf("%s reports %+v, want %s for 20 s or more", m.at, got, h.state)
						}
					}
					mend()
				}
				begin, seen := time.Now(), map[string]int{}
				for _, err := other.check(); err != nil && time.Since(begin) < 2*time.Minute; _, err = other.check() {
					time.Sleep(time.Second)
					seen[other.sees(hindered).State]++
				}
				if _, err := other.check(); err != nil {
					t.Errorf("the follower has not recovered: %v", err)
				}
				if took := time.Since(begin); mend == nil && (took < 16*time.Second || seen[cluster.StateCatchingUp] == 0 || seen[cluster.StateStalled] > 0) {
					t.Errorf("states in %v: %v, want only %s, for 16 s or more", took, seen, h.state)
				}
			})
		})
	}
}

// The leader's report on a follower is up to half a second old. It must not fail a check that has just passed.
func TestCheckKeepsPassingAfterRecovery(t *testing.T) {
	for _, storeAfter := range []time.Duration{0, 250 * time.Millisecond} {
		t.Run(storeAfter.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				began := time.Now()
				g := newGroup(t, 3, storage.SyncEnqueue, *seed)
				leader, hindered, _ := g.roles()
				mend := hindered.failApplies(0, syscall.EMFILE)
				g.store(strings.Repeat("x", 200_000))
				time.Sleep(20*time.Second + 10*time.Millisecond - time.Since(began)%time.Second) // just after a report
				mend()
				g.awaitRecords(hindered, time.Second)
				time.Sleep(storeAfter)
				for range 5 {
					g.store("next") // the followers learn of its commit later
					time.Sleep(60 * time.Millisecond)
					if s, err := leader.check(); err != nil {
						t.Fatalf("%v: %+v", err, s.Members)
					}
				}
			})
		})
	}
}

// Under load, followers are always some records behind. After a single write, they learn of its commit only with a later request.
func TestHealthyClusterAlwaysPasses(t *testing.T) {
	for name, interval := range map[string]time.Duration{"saturated": 0, "sparse": 1700 * time.Millisecond} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := newGroup(t, 3, storage.SyncEnqueue, *seed)
				_, slower, _ := g.roles()
				for _, m := range g.all {
					m.slowDisk(diskSpeed{latency: 10 * time.Millisecond})
				}
				slower.slowDisk(diskSpeed{latency: 30 * time.Millisecond})
				for range 4 {
					g.produce(100, interval)
				}
				behind, duration := 0, testmode.Size(10*time.Second, time.Second+2*interval)
				for begin := time.Now(); time.Since(begin) < duration; time.Sleep(130 * time.Millisecond) {
					for _, m := range g.all {
						if node, _ := m.now(); slices.ContainsFunc(node.Status(t.Context()).Members, func(m cluster.MemberStatus) bool { return m.Lag > 0 }) {
							behind++
						}
						if _, err := m.check(); err != nil || m.probe() != nil {
							t.Fatalf("on %s: check: %v; probe: %v", m.at, err, m.probe())
						}
					}
				}
				if behind == 0 {
					t.Error("no follower was ever behind")
				}
			})
		})
	}
}

// In an idle cluster, a node can be of no use although it responds and has every record.
func TestIdleNodeOfNoUseFailsTheCheck(t *testing.T) {
	for name, do := range map[string]func(g *group, leader, m *member){
		"partitioned from the leader only": func(g *group, leader, m *member) { cut(g, []link{{leader.at, m.at}, {m.at, leader.at}}) },
		"shutting down": func(_ *group, _, m *member) {
			node, _ := m.now()
			node.AnnounceStop()
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := newGroup(t, 3, storage.SyncEnqueue, *seed)
				leader, useless, other := g.roles()
				do(g, leader, useless)
				time.Sleep(time.Second)
				for _, m := range g.all {
					if s, err := m.check(); err == nil {
						t.Errorf("the check passes on %s: %+v", m.at, s)
					}
				}
				if err := errors.Join(leader.probe(), other.probe()); err != nil {
					t.Errorf("the working nodes are not ready: %v", err)
				}
			})
		})
	}
}
