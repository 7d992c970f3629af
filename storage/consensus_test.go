package storage_test

import (
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"qserver/internal/wallclock"
	"qserver/storage"
	"qserver/storage/datadir"
	"qserver/storage/replica"
)

// fakeConsensus is a cluster that commits whatever its leader proposes.
type fakeConsensus struct {
	committed func(replica.Run) // receives each run; may be nil
	delay     time.Duration     // of each Commit

	mu      sync.Mutex // guards the fields below
	deposed bool
	leader  *storage.Store // see setLeader
	doubt   chan struct{}  // closed when a majority has confirmed that this server leads; nil: it has
}

func (f *fakeConsensus) Commit(runs []replica.Run) error {
	time.Sleep(f.delay)
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.deposed {
		return fmt.Errorf("commit: %w", storage.ErrDeposed)
	}
	for _, run := range runs {
		if f.committed != nil {
			f.committed(run)
		}
	}
	return nil
}

func (*fakeConsensus) Clock() *wallclock.Clock          { return new(wallclock.Clock) }
func (*fakeConsensus) InCluster() bool                  { return true }
func (*fakeConsensus) VerifyStore(datadir.Extent) error { return nil }

// setLeader names the store on which ActivateFormat acts.
func (f *fakeConsensus) setLeader(s *storage.Store) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.leader = s
}

func (f *fakeConsensus) ActivateFormat(format int) (blockers string, err error) {
	f.mu.Lock()
	leader := f.leader
	f.mu.Unlock()
	return "", leader.UpgradeFormatTo(format)
}

func (f *fakeConsensus) doubted() (doubt chan struct{}, deposed bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.doubt, f.deposed
}

func (f *fakeConsensus) Confirmed() bool {
	doubt, _ := f.doubted()
	return doubt == nil
}

func (f *fakeConsensus) AwaitConfirmed() error {
	if doubt, _ := f.doubted(); doubt != nil {
		<-doubt
	}
	if _, deposed := f.doubted(); deposed {
		return storage.ErrDeposed
	}
	return nil
}

func (f *fakeConsensus) set(change func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	change()
}

// lead opens a store that leads a cluster.
func lead(t *testing.T, f *fakeConsensus, o storage.Options) *storage.Store {
	t.Helper()
	o.Consensus, o.SegmentBytes, o.MinFreeDisk = f, 1<<20, 1
	s, err := storage.Open(t.TempDir(), o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := s.Close(); err != nil && !errors.Is(err, storage.ErrDeposed) {
			t.Errorf("Close: %v", err)
		}
	})
	if err := s.Promote(); err != nil {
		t.Fatal(err)
	}
	f.setLeader(s)
	return s
}

// The leader of a cluster does what the model says, whether acks are answered early or late, and its follower has the same messages.
func TestModelOfCluster(t *testing.T) {
	for name, mode := range map[string]storage.SyncMode{"enqueue": storage.SyncEnqueue, "always": storage.SyncAlways} {
		t.Run(name, func(t *testing.T) {
			testModel(t, modelRun{sync: mode, cluster: &fakeConsensus{}})
		})
	}
}

// An enqueue is answered when a majority has it. An ack is so with SyncAlways only; its message is counted no more in any case.
func TestAnswersInCluster(t *testing.T) {
	const delay = 100 * time.Millisecond
	for _, tt := range []struct {
		name string
		mode storage.SyncMode
		ack  time.Duration
	}{{"enqueue", storage.SyncEnqueue, 0}, {"always", storage.SyncAlways, delay}} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := lead(t, &fakeConsensus{delay: delay}, storage.Options{Sync: tt.mode})
				c := s.NewSession()
				defer c.Close()
				took := func(what string, want time.Duration, do func()) {
					t.Helper()
					begin := time.Now()
					if do(); time.Since(begin) != want {
						t.Errorf("%s took %v, want %v", what, time.Since(begin), want)
					}
				}
				synctest.Wait()
				took("an enqueue", delay, func() { put(t, c, "q", "x") })
				took("a get", 0, func() {
					get(t, c, "q")
					if err := c.Commit(); err != nil {
						t.Error(err)
					}
				})
				took("an ack", tt.ack, func() { ack(t, c, "q") })
				wantCounts(t, s, "q", 0, 0, 0)
				if st := s.Stats(); st.Items != 0 || st.Bytes != 0 || st.TotalAcked != 1 {
					t.Errorf("got %+v, want no message", st.QueueStats)
				}
			})
		})
	}
}

// A leader that lost its role refuses everything, and says of nothing that it was done.
func TestDeposed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fakeConsensus{delay: time.Millisecond}
		s := lead(t, f, storage.Options{})
		c, other := s.NewSession(), s.NewSession()
		defer c.Close()
		defer other.Close()
		put(t, c, "q", "a")
		put(t, c, "q", "b")
		get(t, other, "q")
		w := s.NewSession().Wait([][]byte{[]byte("none")}, []storage.ReserveOptions{{}}, func() {})
		f.set(func() { f.deposed = true })
		if _, err := c.Enqueue(q, storage.PutRequest{Body: []byte("c")}); err != nil {
			t.Fatal(err)
		}
		for range 2 {
			if err := c.Commit(); !errors.Is(err, storage.ErrUnknownOutcome) || !errors.Is(err, storage.ErrDeposed) {
				t.Errorf("commit: got %v, want that the outcome is unknown", err)
			}
		}
		select {
		case <-s.Failed():
		default:
			t.Error("the store has not failed")
		}
		if _, _, ok, _ := w.Take(); !w.Done() || ok {
			t.Error("a get still waits, or got a message")
		}
		_, enqueue := other.Enqueue(q, storage.PutRequest{Body: []byte("d")})
		_, _, reserve := other.Reserve(q, storage.ReserveOptions{})
		_, purge := s.Purge(q)
		_, kick := other.Kick(q, 1)
		for name, err := range map[string]error{"enqueue": enqueue, "reserve": reserve, "ack": other.Ack(q, storage.Pick{}), "touch": other.Touch(q, storage.Pick{}, time.Second),
			"release": other.Release(q, storage.Pick{}, 0), "purge": purge, "kick": kick, "writable": s.Writable()} {
			if !errors.Is(err, storage.ErrDeposed) {
				t.Errorf("%s: got %v, want it refused", name, err)
			}
		}
	})
}

// While it is not sure that this server leads, nobody is told of a message or an ack. If another one does, they never are.
func TestUnconfirmedLeader(t *testing.T) {
	for _, deposed := range []bool{false, true} {
		t.Run(fmt.Sprintf("deposed=%v", deposed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := &fakeConsensus{}
				s := lead(t, f, storage.Options{})
				taker, acker, idle := s.NewSession(), s.NewSession(), s.NewSession()
				put(t, taker, "q", "a")
				put(t, taker, "q", "b")
				get(t, acker, "q")
				if err := acker.Commit(); err != nil {
					t.Fatal(err)
				}
				doubt := make(chan struct{})
				f.set(func() { f.doubt = doubt })
				answers := make(chan error, 2)
				get(t, taker, "q")
				if err := acker.Ack(q, storage.Pick{}); err != nil {
					t.Fatal(err)
				}
				for _, c := range []*storage.Session{taker, acker} {
					if disk, _ := c.Awaits(); !disk {
						t.Error("Awaits says that Commit does not wait")
					}
					go func() { answers <- c.Commit() }()
				}
				time.Sleep(time.Minute)
				if len(answers) > 0 {
					t.Error("a client was answered")
				}
				if err := idle.Commit(); err != nil {
					t.Errorf("one that has taken nothing: %v", err)
				}
				f.set(func() { f.doubt, f.deposed = nil, deposed })
				close(doubt)
				for range 2 {
					if err := <-answers; errors.Is(err, storage.ErrUnknownOutcome) != deposed || (err != nil) != deposed {
						t.Errorf("deposed %v: got %v, want ErrUnknownOutcome if deposed, and otherwise nil", deposed, err)
					}
				}
				for _, c := range []*storage.Session{taker, acker, idle} {
					c.Close()
				}
			})
		})
	}
}
