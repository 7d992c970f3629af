package storage_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"qserver/storage"
)

func concurrentSession(s *storage.Store) *storage.Session {
	c := s.NewSession()
	c.SetConcurrent()
	return c
}

func TestSuspectOccupiesOneSlot(t *testing.T) {
	withSuspects(t, storage.Options{}, func(t *testing.T, s *storage.Store, _ *storage.Session) {
		c := concurrentSession(s)
		wantGet(t, c, "other", "o")
		wantGet(t, c, "q", "s1")
		wantGet(t, c, "q", "fresh")
		wantGet(t, c, "other", "o")
		wantGet(t, c, "q", "")

		w, _ := wait(c, storage.ReserveOptions{})
		put(t, s.NewSession(), "q", "later")
		wantWoken(t, w, "later")
	})
}

func TestConcurrentWaiterGetsTheNextSuspect(t *testing.T) {
	withSuspects(t, storage.Options{}, func(t *testing.T, s *storage.Store, other *storage.Session) {
		c := concurrentSession(s)
		first := reserve(t, c, storage.ReserveOptions{})
		wantGet(t, c, "q", "fresh")
		w, _ := wait(c, storage.ReserveOptions{})
		if w.Done() {
			t.Fatal("the waiter got a second suspect")
		}
		if err := other.Ack(q, storage.Pick{Receipt: first.Receipt}); err != nil {
			t.Fatal(err)
		}
		wantWoken(t, w, "s2")
	})
}

func TestSkippingColdSuspects(t *testing.T) {
	for _, waits := range []bool{false, true} {
		withSuspects(t, storage.Options{Window: 1}, func(t *testing.T, s *storage.Store, _ *storage.Session) {
			if err := s.Checkpoint(t.Context()); err != nil {
				t.Fatal(err)
			}
			c := concurrentSession(s)
			wantGet(t, c, "q", "s1")
			if !waits {
				wantGet(t, c, "q", "fresh")
				return
			}
			w, _ := wait(c, storage.ReserveOptions{})
			synctest.Wait()
			wantWoken(t, w, "fresh")
		})
	}
}

func TestSkippingManySuspects(t *testing.T) {
	for _, restart := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			const suspects, others = 100, 50
			dir, o := t.TempDir(), storage.Options{Window: 32}
			s := open(t, dir, o)
			set(t, s, "q", "max_deliveries=1")
			putMany(t, s, "q", suspects+others, 1)
			c := s.NewSession()
			for range suspects {
				reserve(t, c, storage.ReserveOptions{})
			}
			c.Close()
			if synctest.Wait(); restart {
				noErrors(t, s.Close())
				s = open(t, dir, o)
			}
			c = concurrentSession(s)
			for range others + 1 {
				reserve(t, c, storage.ReserveOptions{})
			}
			wantGet(t, c, "q", "")
		})
	}
}

// A worker keeps eight slots full and finishes its oldest job first, so a poison job also crashes it while it holds an innocent suspect.
func TestOnlyPoisonJobsDieInConcurrentWorkers(t *testing.T) {
	for limit, backoff := range map[int]string{1: "none", 3: "fixed:1s"} {
		synctest.Test(t, func(t *testing.T) {
			const jobs = 60
			s := open(t, t.TempDir(), storage.Options{})
			set(t, s, "q", fmt.Sprint("max_deliveries=", limit), "backoff="+backoff)
			c := concurrentSession(s)
			for i := range jobs {
				body := "innocent"
				if i == 5 || i == 6 || i == 12 || i == 30 {
					body = "poison"
				}
				put(t, c, "q", body)
			}
			held, crashes := 0, map[uint64]int{}
			for range 10 * jobs {
				d, ok, err := c.Reserve(q, storage.ReserveOptions{})
				if err != nil || string(d.Body) == "innocent" && d.Deliveries > 0 {
					t.Fatalf("got %+v, %v, want no attempt for an innocent job", d, err)
				}
				switch {
				case string(d.Body) == "poison":
					crashes[d.ID]++
					c.Close()
					pass(2 * time.Second)
					c, held = concurrentSession(s), 0
				case ok && held < 7:
					held++
				case ok:
					ack(t, c, "q")
				case held > 0:
					ack(t, c, "q")
					held--
				}
			}
			if st := s.Stats(); st.TotalAcked != jobs-4 || st.Dead != 4 {
				t.Errorf("%d acked and %d dead, want %d and 4", st.TotalAcked, st.Dead, jobs-4)
			}
			for id, n := range crashes {
				if n > limit+2 {
					t.Errorf("message %d caused %d crashes, want at most %d", id, n, limit+2)
				}
			}
		})
	}
}

// A worker finishes a short job beside three long ones, takes another, and freezes.
func TestFrozenConcurrentWorkerUsesNoAttempt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := open(t, t.TempDir(), storage.Options{})
		set(t, s, "q", "max_deliveries=1")
		putMany(t, s, "q", 5, 0)
		c, leased := concurrentSession(s), storage.ReserveOptions{Lease: time.Second}
		for range 3 {
			reserve(t, c, leased)
		}
		noErrors(t, c.Ack(q, storage.Pick{Receipt: reserve(t, c, leased).Receipt}))
		reserve(t, c, leased)

		pass(2 * time.Second)
		if st, _ := s.Queue(q); st.Dead != 0 || st.Ready != 4 {
			t.Errorf("%d jobs are dead and %d ready, want 0 and 4", st.Dead, st.Ready)
		}
	})
}

// One job always outlives its lease, in a worker that keeps finishing others on the same connection.
func TestHangingJobDiesInAConcurrentWorker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := open(t, t.TempDir(), storage.Options{})
		set(t, s, "q", "max_deliveries=1")
		c := concurrentSession(s)
		put(t, c, "q", "hangs")

		hangs, previous := 0, uint64(0)
		for range 100 {
			put(t, c, "q", "innocent")
			d, ok, err := c.Reserve(q, storage.ReserveOptions{Lease: time.Second})
			if noErrors(t, err); previous != 0 {
				noErrors(t, c.Ack(q, storage.Pick{Receipt: previous}))
			}
			if previous = 0; string(d.Body) == "hangs" {
				hangs++
			} else if ok {
				previous = d.Receipt
			}
			pass(300 * time.Millisecond)
		}
		if st, _ := s.Queue(q); st.Dead != 1 || hangs != 1 {
			t.Errorf("%d jobs are dead after %d deliveries of the hanging one, want 1 after 1", st.Dead, hangs)
		}
	})
}

func sessionOf(s *storage.Store, process string) *storage.Session {
	c := s.NewSession()
	c.JoinProcess([]byte(process))
	return c
}

func TestSuspectRunsAloneInItsProcess(t *testing.T) {
	withSuspects(t, storage.Options{}, func(t *testing.T, s *storage.Store, other *storage.Session) {
		a, b := sessionOf(s, "first"), sessionOf(s, "first")
		wantGet(t, a, "q", "s1")
		wantGet(t, b, "q", "fresh")
		a.Close()
		b.Close()
		synctest.Wait()

		a = sessionOf(s, "second")
		alone := reserve(t, a, storage.ReserveOptions{Lease: time.Hour})
		a.Close() // a broken connection does not end the job
		first, _ := wait(sessionOf(s, "second"), storage.ReserveOptions{})
		second := sessionOf(s, "second").Wait([][]byte{[]byte("other")}, []storage.ReserveOptions{{}}, func() {})
		if string(alone.Body) != "s1" || first.Done() || second.Done() {
			t.Fatalf("got %q, and other messages: %v, %v; want s1 alone", alone.Body, first.Done(), second.Done())
		}
		wantGet(t, sessionOf(s, "third"), "other", "o")
		noErrors(t, other.Ack(q, storage.Pick{Receipt: alone.Receipt}))
		wantWoken(t, first, "s2")
		wantWoken(t, second, "o")
	})
}

func TestLongSuspectDelaysTheNextOnlyForAMinute(t *testing.T) {
	withSuspects(t, storage.Options{}, func(t *testing.T, s *storage.Store, _ *storage.Session) {
		wantGet(t, sessionOf(s, "p"), "q", "s1")
		wantGet(t, sessionOf(s, "p"), "q", "fresh")
		w, _ := wait(sessionOf(s, "p"), storage.ReserveOptions{})
		if pass(59 * time.Second); w.Done() {
			t.Fatal("the second suspect started within a minute")
		}
		pass(2 * time.Second)
		wantWoken(t, w, "s2")
	})
}

// wantAfterLapse checks how many jobs are dead letters, once leases of up to a minute have expired.
func wantAfterLapse(t *testing.T, s *storage.Store, dead int64) {
	t.Helper()
	pass(62 * time.Second)
	if st := s.Stats(); st.Dead != dead || st.Reserved != 0 {
		t.Errorf("%d jobs are dead and %d reserved, want %d and 0", st.Dead, st.Reserved, dead)
	}
}

// An old job's lease of 30 s expires while a newer job runs. Only a worker that is still at work is known not to have
// crashed.
func TestLapseCountsIfTheWorkerIsStillAtWork(t *testing.T) {
	type worker struct {
		first, second *storage.Session // of the old job and of the newer one; the same unless there is a token
		newer         storage.Pick
	}
	asks := func(t *testing.T, w worker) { wantGet(t, w.second, "q", "") }
	extends := func(t *testing.T, w worker) { noErrors(t, w.second.Touch(q, w.newer, 30*time.Second)) }
	crashes := func(t *testing.T, w worker) {
		asks(t, w)
		w.first.Close()
		w.second.Close()
	}
	reconnects := func(t *testing.T, w worker) {
		asks(t, w)
		w.first.Close() // the old job may never have arrived
	}

	for _, tt := range []struct {
		name string
		at   time.Duration
		last func(*testing.T, worker)
		dead int64
	}{
		{"asks for a job", 21 * time.Second, asks, 1},
		{"extends another job", 21 * time.Second, extends, 1},
		{"freezes", 19 * time.Second, asks, 0},
		{"crashes", 29 * time.Second, crashes, 0},
		{"loses a connection", 29 * time.Second, reconnects, 0},
	} {
		for _, hasToken := range []bool{false, true} {
			t.Run(fmt.Sprint(tt.name, "/token=", hasToken), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					s := open(t, t.TempDir(), storage.Options{})
					set(t, s, "q", "max_deliveries=1")
					putMany(t, s, "q", 2, 1)
					w := worker{first: concurrentSession(s)}
					w.second = w.first
					if hasToken {
						w = worker{first: sessionOf(s, "p"), second: sessionOf(s, "p")}
					}

					leased := storage.ReserveOptions{Lease: 30 * time.Second}
					reserve(t, w.first, leased)
					pass(10 * time.Second)
					w.newer.Receipt = reserve(t, w.second, leased).Receipt
					pass(tt.at - 10*time.Second)
					tt.last(t, w)

					pass(31*time.Second - tt.at)
					if got := s.Stats().Dead; got != tt.dead {
						t.Errorf("%d jobs are dead, want %d", got, tt.dead)
					}
				})
			})
		}
	}
}

// A plain worker runs its batch in order, so the jobs whose leases expire behind a slow one have not even started.
func TestLapseOfABatchUsesNoAttempt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := open(t, t.TempDir(), storage.Options{})
		set(t, s, "q", "max_deliveries=1")
		putMany(t, s, "q", 3, 1)
		c := s.NewSession()
		for range 3 {
			reserve(t, c, storage.ReserveOptions{Lease: 30 * time.Second})
		}

		pass(29 * time.Second)
		ack(t, c, "q")
		wantAfterLapse(t, s, 0)
	})
}

// A job was present at two crashes, and so runs alone. It then only outlives its lease.
func TestSuspectThatCrashesNoWorkerStopsRunningAlone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := open(t, t.TempDir(), storage.Options{})
		set(t, s, "q", "max_deliveries=4")
		put(t, s.NewSession(), "q", "ignored")
		put(t, s.NewSession(), "other", "o")
		for range 2 {
			c := concurrentSession(s)
			wantGet(t, c, "q", "ignored")
			wantGet(t, c, "other", "o")
			c.Close()
			synctest.Wait()
		}

		c, leased := concurrentSession(s), storage.ReserveOptions{Lease: 3 * time.Second}
		reserve(t, c, leased)
		pass(2500 * time.Millisecond)
		wantGet(t, c, "other", "")

		pass(time.Second)
		reserve(t, c, leased)
		wantGet(t, c, "other", "o")
	})
}
