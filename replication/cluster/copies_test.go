package cluster_test

import (
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/storage"
)

// copied is a cluster and a stopped copy of one node's directory, which has a fourth address and is not in group.all.
type copied struct {
	*group
	a, b, original, twin *member
}

// withCopy runs a test while all nodes are stopped. Each has the job "first", and no log is newer than the copy's.
func withCopy(t *testing.T, test func(*testing.T, copied)) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 3, storage.SyncEnqueue, *seed)
		g.store("first")
		g.agree()
		original := g.leader()
		others := slices.DeleteFunc(slices.Clone(g.all), func(m *member) bool { return m == original })
		c := copied{group: g, a: others[0], b: others[1], original: original}
		c.stop(c.a, c.b, original)
		c.twin = &member{g: g, at: "copy:7001", dir: t.TempDir(), fs: original.fs.Clone()}
		if err := os.CopyFS(c.twin.dir, os.DirFS(original.dir)); err != nil {
			t.Fatal(err)
		}
		defer c.twin.end(false)
		test(t, c)
	})
}

func (c copied) start(nodes ...*member) {
	for _, m := range nodes {
		c.invariants.Forget(c.original.at) // the two share an ID, but not their votes
		c.invariants.Forget(c.twin.at)
		m.start()
		synctest.Wait()
	}
}

func (c copied) stop(nodes ...*member) {
	for _, m := range nodes {
		m.end(false)
	}
}

func (c copied) lead(m *member) {
	c.t.Helper()
	c.agree()
	if leader := c.leader(); leader != m {
		node, _ := leader.now()
		if err := node.TransferLeadership(m.at); err != nil {
			c.t.Fatal(err)
		}
	}
	c.agree()
}

// expect makes the group's checks apply to m, which is the original or the copy.
func (c copied) expect(m *member) { c.all = []*member{c.a, c.b, m} }

// partition separates two sets of nodes.
func (c copied) partition(left, right []*member) (mend func()) {
	var links []link
	for _, l := range left {
		for _, r := range right {
			links = append(links, link{l.at, r.at}, link{r.at, l.at})
		}
	}
	mend = cut(c.group, links)
	c.t.Cleanup(mend)
	return mend
}

func (c copied) wantExit(m *member, text string) {
	c.t.Helper()
	select {
	case <-m.done:
	case <-time.After(30 * time.Second):
		c.t.Errorf("%s is still running", m.at)
		m.end(false)
		return
	}
	if m.done = nil; m.ended == nil || !strings.Contains(m.ended.Error(), text) {
		c.t.Errorf("%s has exited with %v, want %q", m.at, m.ended, text)
	}
}

func (c copied) wantRefused(m *member) {
	c.t.Helper()
	c.wantExit(m, "is a copy")
}

func (c copied) wantReport(of *member) {
	c.t.Helper()
	node, _ := c.leader().now()
	status := node.Status(c.t.Context())
	for _, m := range status.Members {
		if strings.Contains(m.Advice, "was started at "+of.at) {
			return
		}
	}
	c.t.Errorf("the leader does not report %s: %+v", of.at, status)
}

func (c copied) wantJobs(want ...string) {
	c.t.Helper()
	c.agree()
	_, store := c.leader().now()
	if got := bodiesIn(c.t, store); !slices.Equal(got, want) {
		c.t.Errorf("the cluster has %q, want %q", got, want)
	}
}

// leaders returns the addresses of the nodes that confirm jobs once elections have had time to end.
func (c copied) leaders() (addresses []string) {
	time.Sleep(8 * time.Second)
	for _, m := range []*member{c.a, c.b, c.original, c.twin} {
		if node, _ := m.now(); node != nil && node.Leads() && node.Confirmed() {
			addresses = append(addresses, m.at)
		}
	}
	return addresses
}

func TestCopyStaysRefused(t *testing.T) {
	for name, prepare := range map[string]func(copied){
		"of a follower": func(c copied) { c.lead(c.a) },
		"of the leader": func(c copied) { c.lead(c.original) },
		"that cannot reach the original": func(c copied) {
			c.lead(c.a)
			c.partition([]*member{c.twin}, []*member{c.original})
		},
	} {
		t.Run(name, func(t *testing.T) {
			withCopy(t, func(_ *testing.T, c copied) {
				c.start(c.all...)
				prepare(c)
				c.start(c.twin)
				c.wantRefused(c.twin)
				c.wantReport(c.twin)
				c.store("second")

				c.stop(c.all...)
				c.start(c.a, c.b, c.twin)
				c.wantRefused(c.twin)
				c.start(c.original)
				c.wantJobs("first", "second")
			})
		})
	}
}

// The copy votes for itself, and the original for another node: two majorities without a common process.
func TestCopyElectsNoSecondLeader(t *testing.T) {
	withCopy(t, func(t *testing.T, c copied) {
		c.start(c.original, c.twin)
		time.Sleep(time.Second)
		mend := c.partition([]*member{c.a, c.original}, []*member{c.b, c.twin})
		c.start(c.a, c.b)
		if leaders := c.leaders(); len(leaders) != 1 {
			t.Fatalf("the leaders are %q, want one", leaders)
		}
		c.wantRefused(c.twin)
		mend()
		c.wantJobs("first")
	})
}

// A cloned machine has the original's flags, but the address leads to the original.
func TestCopyWithTheSameAddress(t *testing.T) {
	withCopy(t, func(_ *testing.T, c copied) {
		c.start(c.all...)
		c.lead(c.a)
		c.twin.at = c.original.at
		listener, thaw := c.wires.listenerAt(c.original.at), c.original.freeze()
		c.start(c.twin)
		c.wires.route(c.original.at, listener)
		thaw()
		c.wantRefused(c.twin)
		c.wantJobs("first")
	})
}

func (w *wires) listenerAt(address string) *listener {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.listeners[address]
}

// route sends new connections for an address to a listener.
func (w *wires) route(address string, to *listener) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.listeners[address] = to
}

func TestCopyReplacesSilentOriginal(t *testing.T) {
	for name, silence := range map[string]func(copied) (back func()){
		"stopped": func(c copied) func() {
			c.stop(c.original)
			return func() { c.start(c.original) }
		},
		"frozen follower": func(c copied) func() { c.lead(c.a); return c.original.freeze() },
		"frozen leader":   func(c copied) func() { c.lead(c.original); return c.original.freeze() },
	} {
		t.Run(name, func(t *testing.T) {
			withCopy(t, func(_ *testing.T, c copied) {
				defer c.stop(c.original)
				c.start(c.all...)
				c.store("second")
				back := silence(c)
				c.expect(c.twin)
				c.start(c.twin)
				c.agree()
				c.store("third")
				back()
				c.wantRefused(c.original)
				c.wantReport(c.original)

				c.stop(c.twin)
				c.start(c.original)
				c.wantRefused(c.original)
				c.start(c.twin)
				c.wantJobs("first", "second", "third")
			})
		})
	}
}

// B and the original have both missed the move, and lack a job that A and the copy have confirmed.
func TestCopyHasConfirmedWhatOriginalLacks(t *testing.T) {
	withCopy(t, func(t *testing.T, c copied) {
		c.expect(c.twin)
		c.start(c.a, c.twin)
		c.store("second")
		time.Sleep(2 * time.Second) // the copy records its address
		c.stop(c.a, c.twin)

		c.expect(c.original)
		mend := c.partition([]*member{c.a}, []*member{c.b})
		c.start(c.a, c.b, c.original)
		if leaders := c.leaders(); len(leaders) != 0 {
			t.Fatalf("%q leads without the second job", leaders)
		}
		mend()
		c.wantJobs("first", "second")
		c.start(c.twin)
		c.wantRefused(c.twin)
	})
}

// Behind a partition, a copy cannot be told from a node that has moved while another is down.
func TestCopyBehindPartitionEndsWithOneLeader(t *testing.T) {
	withCopy(t, func(t *testing.T, c copied) {
		c.invariants.AllowFork()
		mend := c.partition([]*member{c.a, c.original}, []*member{c.b, c.twin})
		c.start(c.a, c.b, c.original, c.twin)
		t.Log("leaders during the partition:", c.leaders())
		mend()
		time.Sleep(15 * time.Second)
		if leaders := c.leaders(); len(leaders) != 1 {
			t.Fatalf("the leaders are %q, want one", leaders)
		}
		loser, partner := c.twin, c.b
		if node, _ := c.twin.now(); node != nil {
			loser, partner = c.original, c.a
		}
		c.wantRefused(loser)
		c.wantExit(partner, "committed records that the cluster lacks, probably because a copy of a node's data directory was started")
	})
}

func TestNodesWithTwoNamesAreNoCopies(t *testing.T) {
	withCopy(t, func(_ *testing.T, c copied) {
		c.start(c.a, c.original)
		c.store("second")
		c.stop(c.a, c.original)
		for _, m := range []*member{c.a, c.b, c.original} {
			old := m.at
			m.at = "new-" + old
			c.start(m)
			c.wires.route(old, c.wires.listenerAt(m.at))
			if m == c.b {
				c.leader() // needs the vote of B, which is behind
			}
		}
		time.Sleep(15 * time.Second)
		c.wantJobs("first", "second")
	})
}
