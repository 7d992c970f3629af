package cluster_test

import (
	"errors"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/faultfs"
	"qserver/replication/cluster"
	"qserver/storage"
)

// backUp stops a node, copies its disk and starts it. restore puts the copy back; the node must be stopped then.
func (m *member) backUp() (restore func()) {
	t := m.g.t
	m.end(false)
	dir, fs := t.TempDir(), m.fs.Clone()
	if err := os.CopyFS(dir, os.DirFS(m.dir)); err != nil {
		t.Fatal(err)
	}
	m.start()
	return func() {
		m.g.invariants.Forget(m.at)
		m.fs = fs
		if err := errors.Join(os.RemoveAll(m.dir), os.CopyFS(m.dir, os.DirFS(dir))); err != nil {
			t.Fatal(err)
		}
	}
}

// compactLog writes more than a Raft log retains, and has the running nodes compact theirs.
func (g *group) compactLog(fill string) {
	for range 4 {
		g.store(strings.Repeat(fill, 200_000))
	}
	time.Sleep(time.Second) // simulated time in which the followers learn the commit index
	for _, m := range g.all {
		if node, _ := m.now(); node != nil {
			if err := node.CompactLog(); err != nil {
				g.t.Fatal(err)
			}
		}
	}
}

// bodiesIn returns the messages that group.store has enqueued.
func bodiesIn(t *testing.T, s *storage.Store) (bodies []string) {
	t.Helper()
	c := s.NewSession()
	defer c.Close()
	for {
		d, ok, err := c.Reserve(queueName(0), storage.ReserveOptions{})
		if err != nil {
			t.Fatal(err)
		}
		if !ok {
			return bodies
		}
		bodies = append(bodies, string(d.Body))
	}
}

// TestRestoredNode commits messages on A and B only, and restores B from an older copy. B and C then form a majority without these messages.
// A must report that and keep them, and B and C must keep running with what they have acknowledged since.
func TestRestoredNode(t *testing.T) {
	for _, tt := range []struct {
		name                   string
		elections              int  // among A and B, which B forgets
		later                  int  // messages that B and C commit before A returns
		compactOld, compactNew bool // the Raft log of A, and those of B and C
		partitioned            bool // A keeps running
		together               bool // A is connected before the histories fork
	}{
		{name: "A has more records", later: 1},
		{name: "the cluster is idle"},
		{name: "A has fewer records", later: 60},
		{name: "a term is used twice", elections: 1, later: 1},
		{name: "A has the highest term", elections: 4, later: 1},
		{name: "A has compacted its log", compactOld: true, later: 1},
		{name: "A would get a snapshot", compactNew: true, later: 60},
		{name: "A is partitioned", partitioned: true, later: 1},
		{name: "all start together", together: true},
		{name: "all start together and A has compacted its log", together: true, compactOld: true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := newGroup(t, 3, storage.SyncEnqueue, *seed)
				g.agree()
				a := g.leader()
				others := slices.DeleteFunc(slices.Clone(g.all), func(m *member) bool { return m == a })
				b, c := others[0], others[1]
				restore := b.backUp()
				g.store("common")
				g.agree()
				c.end(false)
				time.Sleep(time.Second) // C is no longer a candidate for a leadership transfer
				for range tt.elections {
					for old := g.leader(); g.leader() == old; time.Sleep(time.Second) {
						node, _ := old.now()
						t.Log("leadership transfer:", node.TransferLeadership(""))
					}
				}
				forgotten, later := slices.Repeat([]string{"forgotten"}, 30), slices.Repeat([]string{"later"}, tt.later)
				for _, body := range forgotten {
					g.store(body)
				}
				if tt.compactOld {
					g.compactLog("a")
				}
				time.Sleep(time.Second)
				b.end(true)
				back := a.start
				if tt.partitioned {
					back = cut(g, a.links(true, true))
				}
				time.Sleep(2 * time.Second) // A loses its leadership
				if !tt.partitioned {
					a.end(false)
				}
				g.invariants.AllowFork()
				restore()
				b.start()
				c.start()
				if tt.together {
					time.Sleep(250 * time.Millisecond) // less than an election timeout
				} else {
					g.store(later...)
				}
				if tt.compactNew {
					g.compactLog("b")
				}
				back()

				holds := func(who string, s *storage.Store, want []string) {
					t.Helper()
					want = append([]string{"common"}, want...)
					if got := bodiesIn(t, s); len(got) < len(want) || !slices.Equal(got[:len(want)], want) {
						t.Fatalf("%s has lost acknowledged messages: it has %d, want %d", who, len(got), len(want))
					}
				}
				select {
				case <-a.done:
				case <-time.After(20 * time.Second): // correct only if A was elected before the others could fork
					_, store := g.leader().now()
					holds("A reports nothing, and the cluster", store, slices.Concat(forgotten, later))
					g.agree()
					return
				}
				if !errors.Is(a.ended, cluster.ErrDiverged) {
					t.Fatalf("A has exited with %v, want %v", a.ended, cluster.ErrDiverged)
				}
				kept, err := storage.Open(a.dir, storage.Options{FS: disk{a.fs, a}, SegmentBytes: 64 << 10, MinFreeDisk: 1})
				if err != nil {
					t.Fatal(err)
				}
				func() {
					defer kept.Close()
					holds("A", kept, forgotten)
				}()
				a.fs, a.dir = faultfs.New(), t.TempDir()
				a.start()
				g.agree()
				_, store := g.leader().now()
				holds("the cluster", store, later)
			})
		})
	}
}
