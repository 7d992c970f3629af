package replication_test

import (
	"context"
	"errors"
	"net"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"qserver/replication"
	"qserver/storage"
	"qserver/storage/replica"
)

func shortLog() storage.Options {
	o := quick()
	o.LogKeep = o.SegmentBytes
	return o
}

// copyOf returns a stopped node with a volume snapshot of n. It must run in a synctest bubble.
func copyOf(t *testing.T, n *node) *node {
	t.Helper()
	c := newNode(t, n.sid, n.opts)
	synctest.Wait()
	if err := os.CopyFS(c.dir, os.DirFS(n.dir)); err != nil {
		t.Fatal(err)
	}
	return c
}

// outrun writes to m until its log no longer goes back to the position of s.
func outrun(t *testing.T, m, s *node) {
	t.Helper()
	for range 100 {
		put(t, m.store, "later", 0, 1000)
		if err := m.store.Checkpoint(t.Context()); err != nil {
			t.Fatal(err)
		}
		stream, err := m.store.OpenStream("probe", s.store.Position())
		if errors.Is(err, replica.ErrPositionGone) {
			return
		} else if err == nil {
			stream.Close()
		}
	}
	t.Fatal("the master keeps its log")
}

func TestOldCopyOfMasterDoesNotOverwriteSlave(t *testing.T) {
	for _, taken := range []string{"before the slave existed", "with the slave connected", "with the slave down"} {
		t.Run(taken, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m := newNode(t, 1, shortLog()).lead()
				put(t, m.store, "q", 0, 5)
				var s *node
				if taken != "before the slave existed" {
					s = newNode(t, 2, quick()).follow(pipe(m))
					caughtUp(t, m, s)
				}
				if taken == "with the slave down" {
					s.halt()
					time.Sleep(10 * time.Second) // the master saves what it knows of its slaves
				}
				old := copyOf(t, m)
				if s == nil {
					s = newNode(t, 2, quick()).follow(pipe(m))
				} else {
					s.turn(pipe(m))
				}
				put(t, m.store, "only copy", 0, 10)
				caughtUp(t, m, s)
				s.halt()

				outrun(t, old.lead(), s)
				at := s.store.Position()
				var master atomic.Pointer[node]
				master.Store(old)
				s.turn(func(context.Context) (net.Conn, error) { return master.Load().accept(), nil })
				defer s.halt()
				for _, event := range []func(){
					func() {},
					func() { caughtUp(t, old, newNode(t, 3, quick()).follow(pipe(old))) },
					func() { master.Store(copyOf(t, old).lead()) }, // a restart
				} {
					event()
					time.Sleep(time.Minute)
					if r := s.slave().Status().Refused; r == nil || !strings.Contains(r.Text, "only copy") || s.store.Position() != at {
						t.Fatalf("the slave went from %v to %v, with the refusal %+v", at, s.store.Position(), r)
					}
				}
			})
		})
	}
}

// A virtual machine that resumes from a snapshot of its memory keeps sending into a dead connection, possibly past the slave's LSN.
func TestRefusalOutlastsTheLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, s := pairOf(t, shortLog(), quick())
		old, deadEnd := copyOf(t, m).lead(), copyOf(t, s)
		conversation(t, m, s)
		put(t, old.store, "other", 0, 20)
		caughtUp(t, old, deadEnd.follow(pipe(old)))
		deadEnd.stop()
		refusal(t, old, s)
		outrun(t, old, s)
		s.reopen("master:1978") // only the master remembers the refusal now
		refusal(t, old, s)
	})
}

func TestSlaveThatIsOnlyBehindGetsSnapshot(t *testing.T) {
	for _, event := range []string{"nothing", "crash", "failover"} {
		t.Run(event, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m, s := pairOf(t, shortLog(), quick())
				time.Sleep(10 * time.Second) // the master saves what it knows of its slaves
				s.turn(pipe(m))
				put(t, m.store, "q", 5, 10)
				caughtUp(t, m, s)
				switch event {
				case "crash":
					m = copyOf(t, m).lead()
				case "failover":
					next := newNode(t, 3, shortLog()).follow(pipe(m))
					caughtUp(t, m, next)
					synctest.Wait()
					next.promote()
					m = next
				}
				s.halt()
				outrun(t, m, s)
				m.reopen("")
				if err := once(t, m, s, &badLine{readLeft: -1, toSend: -1, flip: -1}); !errors.Is(err, replication.ErrSnapshotReady) {
					t.Errorf("got %v, want a snapshot", err)
				}
			})
		})
	}
}

// A slave in the middle of a chain refuses a slave of a later epoch only until it has caught up itself.
func TestRefusalEndsWhenMasterLearnsEpoch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, middle := pairOf(t, quick(), quick())
		if err := errors.Join(m.store.StepDown("other:1978"), m.store.Promote()); err != nil {
			t.Fatal(err)
		}
		s := newNode(t, 3, quick()).follow(pipe(m))
		caughtUp(t, m, s)
		s.halt()
		middle.reopen("master:1978")
		refusal(t, middle, s)

		put(t, m.store, "q", 5, 10)
		if err := m.store.Checkpoint(t.Context()); err != nil {
			t.Fatal(err)
		}
		middle = newNode(t, 4, quick()).follow(pipe(m)) // its log begins after its snapshot
		caughtUp(t, m, middle)
		synctest.Wait()
		if err := once(t, middle, s, &badLine{readLeft: -1, toSend: -1, flip: -1}); !errors.Is(err, replication.ErrSnapshotReady) {
			t.Errorf("got %v, want a snapshot", err)
		}
	})
}
