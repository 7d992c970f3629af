package cluster_test

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/storage"
	"qserver/storage/queue"
	"qserver/storage/settings"
)

const tookOffice = "this server leads the cluster"

// avoidTicks keeps a test's next steps from coinciding with a node's periodic check, which could transfer leadership between them.
func avoidTicks() { time.Sleep(137 * time.Microsecond) }

// setClock makes the server's system clock wrong by d, also after a restart.
func (m *member) setClock(d time.Duration) {
	m.clockShift.Store(int64(d))
	if node, _ := m.now(); node != nil {
		node.Clock().Shift(d)
	}
}

// putExpiring enqueues a job with a TTL and a dedup ID.
func (m *member) putExpiring(id string, ttl, delay time.Duration) {
	_, store := m.now()
	c := store.NewSession()
	defer c.Close()
	_, err := c.Enqueue([]byte("timed"), storage.PutRequest{Expire: store.Now().Add(ttl), Delay: delay, Dedup: []byte(id)})
	m.g.require(err)
	m.g.require(c.Commit())
}

// putDead adds a dead letter that is kept for an hour.
func (m *member) putDead() {
	_, store := m.now()
	m.g.require(store.ChangeSettings(settings.Scope{Name: "timed"}, func(v *settings.Values) error { return v.Parse("dead_ttl", "1h") }))
	m.putExpiring("dead", time.Hour, 0)
	c := store.NewSession()
	defer c.Close()
	d, _, err := c.Reserve([]byte("timed"), storage.ReserveOptions{})
	m.g.require(err)
	m.g.require(c.End([]byte("timed"), storage.Pick{Receipt: d.Receipt}, queue.Report{Cause: queue.CauseFailed, Retry: queue.RetryNever}))
	m.g.require(c.Commit())
}

type timedJobs struct{ ready, delayed, dead, expired int64 }

func (g *group) wantTimedJobs(want timedJobs) {
	g.t.Helper()
	_, store := g.leader().now()
	q, _ := store.Queue([]byte("timed"))
	if got := (timedJobs{q.Ready, q.Delayed, q.Dead - q.DeadExpired, q.TotalExpired + q.DeadExpired}); got != want {
		g.t.Errorf("got %+v, want %+v", got, want)
	}
}

func (g *group) wantWrongClocks(addresses ...string) {
	g.t.Helper()
	node, _ := g.leader().now()
	if got := node.WrongClocks(); !slices.Equal(slices.Sorted(maps.Keys(got)), addresses) {
		g.t.Errorf("the wrong clocks are %v, want %v", got, addresses)
	}
}

func (g *group) wantNoElection(during time.Duration) {
	g.t.Helper()
	before := g.logged(tookOffice)
	time.Sleep(during)
	if elections := g.logged(tookOffice) - before; elections != 0 {
		g.t.Errorf("%d elections, want none", elections)
	}
}

func TestClockOfLeaderJumps(t *testing.T) {
	for _, step := range []time.Duration{2 * time.Hour, -2 * time.Hour} {
		t.Run(step.String(), func(t *testing.T) {
			simulateMembers(t, 3, func(g *group, leader *member, _ []*member) {
				_, store := leader.now()
				g.require(store.SetRecurringJob(storage.RecurringJob{Name: "tick", Queue: "ticks", Line: "every 5s"}))
				leader.putExpiring("before", time.Hour, 0)
				leader.putExpiring("delayed", time.Hour, time.Minute)
				avoidTicks()
				leader.setClock(step)
				leader.putExpiring("before", time.Hour, 0) // a duplicate
				leader.putExpiring("after", time.Hour, 0)
				leader.putExpiring("short", time.Second, 0)
				time.Sleep(3 * time.Second)
				if g.leader() == leader {
					g.t.Error("the node with the wrong clock still leads")
				}
				g.wantNoElection(8 * time.Second)
				g.wantTimedJobs(timedJobs{ready: 2, delayed: 1, expired: 1})
				g.wantWrongClocks(leader.at)
				_, store = g.leader().now()
				if q, _ := store.Queue([]byte("ticks")); q.Ready != 2 {
					g.t.Errorf("the recurring job ran %d times in 11 s, want 2", q.Ready)
				}
				leader.setClock(0)
				time.Sleep(3 * time.Second)
				g.wantWrongClocks()
			})
		})
	}
}

// Two clocks have no majority, so a node that restarts with a wrong one depends on what the other remembers.
func TestClockWithTwoNodesLeft(t *testing.T) {
	simulateMembers(t, 3, func(g *group, leader *member, followers []*member) {
		right, wrong := followers[0], followers[1]
		leader.putExpiring("job", time.Hour, 0)
		leader.putExpiring("delayed", time.Hour, 30*time.Minute)
		time.Sleep(time.Second)
		wrong.end(true)
		leader.end(true)
		wrong.setClock(2 * time.Hour)
		elections := g.logged(tookOffice)
		wrong.start()
		avoidTicks()
		if g.leader() == right && g.logged(tookOffice) == elections+1 { // the other has not led yet
			node, _ := right.now()
			g.require(node.TransferLeadership(wrong.at))
		}
		g.leader().putExpiring("job", time.Hour, 0) // a duplicate
		g.wantTimedJobs(timedJobs{ready: 1, delayed: 1})
		time.Sleep(3 * time.Second)
		if g.leader() != right {
			g.t.Error("the node with the wrong clock leads")
		}
		g.wantNoElection(6 * time.Second)
		g.wantTimedJobs(timedJobs{ready: 1, delayed: 1})
		g.wantWrongClocks(wrong.at)
	})
}

func TestClocksAllDiffer(t *testing.T) {
	simulateMembers(t, 3, func(g *group, leader *member, _ []*member) {
		leader.putDead()
		leader.putExpiring("long", time.Hour, 0)
		leader.putExpiring("short", 30*time.Second, 0)
		for i, m := range g.all {
			m.end(false)
			m.setClock(time.Duration(i+1) * 2 * time.Hour)
		}
		for _, m := range g.all {
			m.start()
		}
		node, _ := g.leader().now()
		g.wantNoElection(62 * time.Second) // dead letters expire once a minute
		g.wantTimedJobs(timedJobs{ready: 2, dead: 1})
		if got := node.WrongClocks(); len(got) != 2 {
			g.t.Errorf("the wrong clocks are %v, want those of both followers", got)
		}
		avoidTicks()
		for _, m := range g.all {
			m.setClock(0)
		}
		time.Sleep(3 * time.Second)
		g.leader().putExpiring("long", time.Hour, 0) // a duplicate
		g.wantTimedJobs(timedJobs{ready: 1, dead: 1, expired: 1})
	})
}

func TestClocksAllCorrected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 3, storage.SyncAlways, *seed, func(m *member) { m.setClock(2 * time.Hour) })
		g.agree()
		_, store := g.leader().now()
		g.require(store.SetRecurringJob(storage.RecurringJob{Name: "tick", Queue: "timed", Line: "every 5s"}))
		avoidTicks()
		for _, m := range g.all {
			m.setClock(0)
		}
		g.wantNoElection(8 * time.Second)
		g.wantTimedJobs(timedJobs{ready: 1})
		g.wantWrongClocks()
	})
}

func TestClockOnAsymmetricLink(t *testing.T) {
	simulateMembers(t, 3, func(g *group, leader *member, followers []*member) {
		slow, ahead := followers[0], followers[1]
		g.wires.setDelay(250*time.Millisecond, link{slow.at, leader.at})
		ahead.setClock(2 * time.Second)
		time.Sleep(2 * time.Second)
		g.wantWrongClocks() // not sustained yet
		time.Sleep(8 * time.Second)
		g.wantWrongClocks(ahead.at)
		node, _ := leader.now()
		if offset := node.ClockOffsets()[slow.at]; !offset.Measured() || offset.Ahead != 0 {
			g.t.Errorf("the offset over the slow link is %+v, want a measured 0", offset)
		}
	})
}

// The monotonic clock stops while a machine is suspended, so its system clock appears to jump when it wakes.
func TestClockOfOnlyNodeAfterSuspend(t *testing.T) {
	simulateMembers(t, 1, func(g *group, leader *member, _ []*member) {
		avoidTicks()
		leader.setClock(2 * time.Hour)
		leader.putExpiring("job", time.Hour, 0)
		time.Sleep(4 * time.Second)
		g.wantTimedJobs(timedJobs{ready: 1})
	})
}

func TestClockOfFollowerAfterSuspend(t *testing.T) {
	simulateMembers(t, 3, func(g *group, leader *member, followers []*member) {
		time.Sleep(2 * time.Second)
		avoidTicks()
		woken, _ := followers[0].now()
		woken.Clock().SetMajority(time.Now().Add(-2*time.Hour), time.Now())
		node, _ := leader.now()
		g.require(node.TransferLeadership(followers[0].at))
		g.leader().putExpiring("job", time.Hour, 0)
		time.Sleep(4 * time.Second)
		g.wantTimedJobs(timedJobs{ready: 1})
	})
}

func TestClockBehindWithoutMajority(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var shift time.Duration
		g := newGroup(t, 3, storage.SyncAlways, *seed)
		g.agree()
		for _, m := range g.all {
			m.end(false)
			m.setClock(shift)
			shift -= 2 * time.Hour
		}
		for _, m := range g.all {
			m.start()
		}
		if leader := g.leader(); leader == g.all[0] {
			node, _ := leader.now()
			g.require(node.TransferLeadership(g.all[1].at))
		}
		time.Sleep(3 * time.Second)
		g.leader().putExpiring("job", time.Hour, 0)
		g.leader().putExpiring("short", time.Second, 0)
		avoidTicks()
		for _, m := range g.all {
			m.setClock(0)
		}
		time.Sleep(4 * time.Second)
		g.wantTimedJobs(timedJobs{ready: 1, expired: 1})
	})
}

// A node opens its store before it knows the time.
func TestClockAheadAtStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 3, storage.SyncAlways, *seed)
		g.leader().putExpiring("job", time.Hour, 0)
		g.leader().putExpiring("delayed", time.Hour, 30*time.Minute)
		g.agree()
		for _, m := range g.all {
			m.end(false)
		}
		wrong := g.all[0]
		wrong.setClock(2 * time.Hour)
		wrong.start()
		time.Sleep(time.Second)
		wrong.setClock(0)
		for _, m := range g.all[1:] {
			m.start()
		}
		if leader := g.leader(); leader != wrong {
			node, _ := leader.now()
			g.require(node.TransferLeadership(wrong.at))
		}
		g.leader().putExpiring("job", time.Hour, 0) // a duplicate
		g.wantTimedJobs(timedJobs{ready: 1, delayed: 1})
	})
}

// A paused VM stops both its system clock and its monotonic clock.
func TestClockPausedWithTwoNodesLeft(t *testing.T) {
	for _, pause := range []time.Duration{20 * time.Second, 75 * time.Second} {
		t.Run(pause.String(), func(t *testing.T) {
			simulateMembers(t, 3, func(g *group, leader *member, followers []*member) {
				time.Sleep(3 * time.Second)
				followers[1].end(true)
				avoidTicks()
				paused, _ := leader.now()
				leader.setClock(-pause)
				paused.Clock().SetMajority(time.Now().Add(-pause), time.Now())
				time.Sleep(15 * time.Second)

				other, _ := followers[0].now()
				if a, b := paused.Clock().Trusted(), other.Clock().Trusted(); a || b {
					g.t.Errorf("the paused clock is trusted: %v, the other: %v; want neither", a, b)
				}
				if got := paused.WrongClocks()[followers[0].at]; !strings.Contains(got, "either may be wrong") {
					g.t.Errorf("the problem is %q, want it to doubt both clocks", got)
				}

				g.leader().putExpiring("job", 15*time.Second, 0)
				g.leader().putExpiring("short", time.Second, 0)
				followers[1].start()
				time.Sleep(8 * time.Second)
				g.wantTimedJobs(timedJobs{ready: 1, expired: 1})
			})
		})
	}
}

func TestClocksOfTwoNodesDifferAtStart(t *testing.T) {
	simulateMembers(t, 3, func(g *group, _ *member, _ []*member) {
		for _, m := range g.all {
			m.end(false)
		}
		g.all[0].setClock(-30 * time.Second)
		g.all[0].start()
		g.all[1].start()
		time.Sleep(4 * time.Second)

		if node, _ := g.leader().now(); node.Clock().Trusted() {
			g.t.Error("the leader trusts one of two clocks that are 30 s apart")
		}
	})
}

// Clocks without NTP drift apart, and their monotonic clocks with them. Such a difference does not go away.
func TestClocksOfTwoNodesHaveDrifted(t *testing.T) {
	const drift = 5 * time.Second
	for _, event := range []string{"running", "restarted"} {
		t.Run(event, func(t *testing.T) {
			simulateMembers(t, 3, func(g *group, leader *member, followers []*member) {
				time.Sleep(3 * time.Second)
				followers[1].end(true)
				avoidTicks()
				node, _ := leader.now()
				leader.setClock(drift)
				node.Clock().SetMajority(time.Now().Add(drift), time.Now())
				if event == "restarted" {
					followers[0].end(true)
					leader.end(true)
					followers[0].start()
					leader.start()
				}
				time.Sleep(5 * time.Second)

				g.leader().putExpiring("long", time.Hour, 0)
				g.leader().putExpiring("short", time.Second, 0)
				time.Sleep(2 * drift)
				g.wantTimedJobs(timedJobs{ready: 1, expired: 1})
			})
		})
	}
}
