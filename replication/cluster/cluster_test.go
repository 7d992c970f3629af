package cluster_test

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/faultfs"
	"qserver/e2e/support/testmode"
	"qserver/replication/cluster"
	"qserver/storage"
)

var (
	seed   = testmode.SeedFlag("cluster.seed")
	rounds = flag.Int("cluster.rounds", 0, "faults in each of its runs; 0: one or two")
)

// faults are what happens to a cluster. Each returns what mends it.
var faults = []struct {
	name string
	do   func(g *group) (mend func())
}{
	{"the leader loses power", func(g *group) func() { return kill(g.leader()) }},
	{"a follower loses power", func(g *group) func() { return kill(g.follower()) }},
	{"all lose power", func(g *group) func() {
		var mend []func()
		for _, m := range g.all {
			mend = append(mend, kill(m))
		}
		return func() {
			for _, fn := range mend {
				fn()
			}
		}
	}},
	{"the leader is cut off", func(g *group) func() { return cut(g, g.leader().links(true, true)) }},
	{"the leader hears nobody", func(g *group) func() { return cut(g, g.leader().links(true, false)) }},
	{"nobody hears the leader", func(g *group) func() { return cut(g, g.leader().links(false, true)) }},
	{"a follower hears nobody", func(g *group) func() { return cut(g, g.follower().links(true, false)) }},
	{"leader and follower are cut off from each other", func(g *group) func() {
		a, b := g.leader(), g.follower()
		return cut(g, []link{{a.at, b.at}, {b.at, a.at}})
	}},
	{"the leader is restarted", func(g *group) func() {
		m := g.leader()
		m.end(false)
		return m.start
	}},
	{"a follower loses its disk", func(g *group) func() {
		m := g.follower()
		m.end(true)
		m.fs = faultfs.New()
		if err := os.RemoveAll(m.dir); err != nil {
			g.t.Fatal(err)
		}
		return m.start
	}},
	{"the leader's disk is full", func(g *group) func() { return full(g.leader()) }},
	{"a follower's disk is full", func(g *group) func() { return full(g.follower()) }},
	{"the leader's disk hangs", func(g *group) func() {
		m := g.leader()
		free := make(chan struct{})
		m.hang(free)
		begin := time.Now()
		for g.leader() == m {
			time.Sleep(10 * time.Millisecond)
		}
		if took := time.Since(begin); took > 5*time.Second {
			g.t.Errorf("another server leads after %v", took)
		}
		return func() {
			close(free)
			<-m.done
			if !errors.Is(m.ended, cluster.ErrDisk) {
				g.t.Errorf("the server with the disk that hangs has ended with %v", m.ended)
			}
			m.hang(nil)
			m.start()
		}
	}},
	{"a follower's disk fails", func(g *group) func() {
		m := g.follower()
		m.fs.Inject(func(o faultfs.Op) error {
			if o.Kind == faultfs.Sync {
				return syscall.EIO
			}
			return nil
		})
		return func() {
			<-m.done
			if !errors.Is(m.ended, syscall.EIO) {
				g.t.Errorf("the server whose disk has failed has ended with %v", m.ended)
			}
			m.fs = m.fs.Crash(faultfs.Mixed, g.rng.Uint64())
			m.start()
		}
	}},
	{"the leader hands over", func(g *group) func() {
		node, _ := g.leader().now()
		if node != nil {
			if err := node.TransferLeadership(""); err != nil {
				g.t.Logf("not handed over: %v", err)
			}
		}
		return func() {}
	}},
	{"a follower cannot apply entries", func(g *group) func() {
		end := g.follower().failApplies(g.rng.IntN(3), syscall.ENOSPC)
		time.Sleep(time.Second) // the clients send a message of several entries meanwhile
		return func() { end() }
	}},
	{"a follower is restored from an old copy", func(g *group) func() {
		m := g.follower()
		restore := m.backUp()
		g.pause(2 * time.Second)
		m.end(true)
		restore()
		return m.start
	}},
	{"a follower's links are slow", func(g *group) func() { return g.follower().slowLinks(4 * mbit) }},
	{"the leader's links are slow", func(g *group) func() { return g.leader().slowLinks(4 * mbit) }},
	{"a follower's disk is slow", func(g *group) func() { return g.follower().slowDisk(diskSpeed{400 * time.Millisecond, 1 << 20}) }},
	{"the leader's disk is slow", func(g *group) func() { return g.leader().slowDisk(diskSpeed{400 * time.Millisecond, 8 << 20}) }},
	{"a follower is frozen", func(g *group) func() { return g.follower().freeze() }},
	{"the leader is frozen", func(g *group) func() { return g.leader().freeze() }},
	{"the leader's large packets vanish", func(g *group) func() {
		links := g.leader().links(false, true)
		g.wires.setMTU(1450, links...)
		time.Sleep(8 * time.Second) // until it has stepped down
		return func() { g.wires.setMTU(0, links...) }
	}},
	{"all disks stall", func(g *group) func() {
		for _, m := range g.all {
			stalls["write"](m, 5*time.Second)
		}
		time.Sleep(10 * time.Second) // until the last stalled write has returned
		return func() {}
	}},
}

// full leaves a server no room for another segment of its logs.
func full(m *member) func() {
	m.fs.SetSpace(0)
	return func() { m.fs.SetSpace(-1) }
}

func kill(m *member) func() {
	m.end(true)
	return m.start
}

func cut(g *group, links []link) func() {
	g.wires.set(true, links...)
	return func() { g.wires.set(false, links...) }
}

// follower is one that does not lead.
func (g *group) follower() *member {
	leader := g.leader()
	for {
		if m := g.all[g.rng.IntN(len(g.all))]; m != leader {
			return m
		}
	}
}

// TestFaults has clients at work while something happens to their cluster, and checks that what they were told is true.
func TestFaults(t *testing.T) {
	for i, f := range faults {
		mode, name := storage.SyncEnqueue, "enqueue"
		if (uint64(i)+*seed)%2 == 0 {
			mode, name = storage.SyncAlways, "always"
		}
		t.Run(f.name+"/"+name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := newGroup(t, 3, mode, *seed+uint64(i)<<32)
				finishJob := g.holdLease()
				fork := func() *rand.Rand { return rand.New(rand.NewPCG(g.rng.Uint64(), 0)) }
				checkJobs := g.load().addGroupsAndKeys(testmode.Size(200*time.Millisecond, 60*time.Millisecond), fork)
				for range cmp.Or(*rounds, testmode.Size(2, 1)) {
					g.pause(time.Second)
					mend := f.do(g)
					g.pause(3 * time.Second)
					mend()
					g.whole() // a second disk lost before that is a lost majority
				}
				checkJobs()
				finishJob()
				g.agree()
			})
		})
	}
}

// pause waits for up to so long.
func (g *group) pause(most time.Duration) {
	time.Sleep(time.Duration(g.rng.Int64N(int64(most))))
}

// whole waits until all servers can be reached, and have a vote.
func (g *group) whole() {
	g.t.Helper()
	var status cluster.Status
	for begin := time.Now(); time.Since(begin) < time.Minute; time.Sleep(50 * time.Millisecond) {
		node, _ := g.leader().now()
		if node == nil {
			continue
		}
		status = node.Status(g.t.Context())
		if len(status.Members) == len(g.all) && !slices.ContainsFunc(status.Members, func(m cluster.MemberStatus) bool { return !m.Voter || m.Error != "" }) {
			return
		}
	}
	g.t.Fatalf("not whole within a minute: %+v", status)
}

// agree waits until all servers have the same messages.
func (g *group) agree() {
	g.t.Helper()
	g.whole()
	var states []string
	for begin := time.Now(); time.Since(begin) < time.Minute; time.Sleep(50 * time.Millisecond) {
		states = nil
		for _, m := range g.all {
			if _, store := m.now(); store != nil {
				states = append(states, fmt.Sprintf("%d messages, position %v", store.Stats().Items, store.Position()))
			}
		}
		if len(states) == len(g.all) && len(slices.Compact(slices.Clone(states))) == 1 {
			return
		}
	}
	g.t.Errorf("the servers don't agree: %q", states)
}
