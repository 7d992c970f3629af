package storage_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/storage"
	"qserver/storage/queue"
	"qserver/storage/settings"
)

func setGroupRate(s *storage.Store, scope, rate string) error {
	change := func(v *settings.Values) error { return v.Parse("group_rate", rate) }
	return s.ChangeSettings(settings.ParseScope(scope), change)
}

// withGroupRate runs a test on the fake clock, with a store in which all queues have this group_rate.
func withGroupRate(t *testing.T, rate string, test func(t *testing.T, s *storage.Store, c *storage.Session)) {
	synctest.Test(t, func(t *testing.T) {
		s := open(t, t.TempDir(), storage.Options{Sync: storage.SyncNever})
		noErrors(t, setGroupRate(s, "*", rate))
		test(t, s, s.NewSession())
		noErrors(t, storage.CheckIndex(s))
	})
}

// wantAfter checks what a waiting get receives, and when.
func wantAfter(t *testing.T, c *storage.Session, delay time.Duration, want string) {
	t.Helper()
	began := time.Now()
	w, woken := wait(c, storage.ReserveOptions{})
	select {
	case <-woken:
	case <-time.After(delay + time.Second):
	}

	if _, d, _, err := w.Take(); string(d.Body) != want || d.Deliveries != 0 || time.Since(began) != delay {
		t.Fatalf("got %q with %d attempts after %v, %v; want %q with none after %v",
			d.Body, d.Deliveries, time.Since(began), err, want, delay)
	}
}

// ackAll acks what the queue delivers now, and returns how many messages that was.
func ackAll(t *testing.T, c *storage.Session, name string) (count int) {
	for {
		if _, ok := get(t, c, name); !ok {
			return count
		}
		ack(t, c, name)
		count++
	}
}

func TestGroupRateLimitsEachGroup(t *testing.T) {
	groupStates(t, func(t *testing.T, s *storage.Store, settle func() *storage.Store) {
		configure(t, s, "group_rate", "5")
		c := s.NewSession()
		for i := range 9 {
			putReq(t, c, "q", inGroup("a", 0, fmt.Sprint("a", i)))
		}
		for _, group := range []string{"b", "", ""} {
			putReq(t, c, "q", inGroup(group, 0, "other"))
		}

		s = settle()
		c = s.NewSession()
		wantReserved(t, c, 9, "a0 other other other")
		for i := 1; i < 7; i++ {
			wantAfter(t, c, 200*time.Millisecond, fmt.Sprint("a", i))
		}

		configure(t, s, "group_rate", "0.4")
		wantAfter(t, c, 2500*time.Millisecond, "a7")

		time.AfterFunc(50*time.Millisecond, func() { configure(t, s, "group_rate", "10") })
		wantAfter(t, c, 100*time.Millisecond, "a8")
	})
}

// A worker that is always a little late gets the full rate, but a group saves nothing up while it has no worker.
func TestGroupRateDoesNotDrift(t *testing.T) {
	withGroupRate(t, "100", func(t *testing.T, _ *storage.Store, c *storage.Session) {
		for range 40 {
			putReq(t, c, "q", inGroup("a", 0, ""))
		}

		delivered := 0
		for began := time.Now(); time.Since(began) < 300*time.Millisecond; time.Sleep(7 * time.Millisecond) {
			delivered += ackAll(t, c, "q")
		}
		time.Sleep(time.Second)
		if burst := ackAll(t, c, "q"); delivered != 30 || burst != 1 {
			t.Errorf("got %d jobs in 300 ms, and %d at once after a break; want 30 and 1", delivered, burst)
		}
	})
}

func TestRestOutlastsAnEmptyQueue(t *testing.T) {
	withGroupRate(t, "0.001", func(t *testing.T, _ *storage.Store, c *storage.Session) {
		putReq(t, c, "q", inGroup("a", 0, "first"))
		ackAll(t, c, "q")
		time.Sleep(900 * time.Second)
		putReq(t, c, "q", inGroup("a", 0, "second"))
		wantAfter(t, c, 100*time.Second, "second")
	})
}

func TestTooManyRestsHoldUpOnlyTheGroupsOfTheirQueue(t *testing.T) {
	withGroupRate(t, "0.1", func(t *testing.T, s *storage.Store, c *storage.Session) {
		storage.LimitReservations(s, 50)
		for i := range 41 {
			putReq(t, c, "q", inGroup(fmt.Sprint(i), 0, "grouped"))
		}
		if got := ackAll(t, c, "q"); got != 40 || s.Stats().LastRestLimit.IsZero() {
			t.Fatalf("%d groups delivered, want 40 and a report of the limit", got)
		}
		if stats, _ := s.Queue(q); !stats.GroupRateLimited || stats.RestingGroups != 40 {
			t.Errorf("got %+v, want a queue that waits for 40 rests", stats.Health)
		}

		for i := range 5 {
			putReq(t, c, "q", inGroup("", 0, "plain"))
			putReq(t, c, "other", inGroup(fmt.Sprint(i), settings.GroupOrdered, ""))
		}
		if plain, other := ackAll(t, c, "q"), ackAll(t, c, "other"); plain != 5 || other != 5 {
			t.Errorf("got %d ungrouped jobs and %d of another queue, want 5 of each", plain, other)
		}
		wantAfter(t, c, 10*time.Second, "grouped")
	})
}

// More rests are over than the index ends at once, and only the last of those groups has another job.
func TestManyRestsEnd(t *testing.T) {
	withGroupRate(t, "10", func(t *testing.T, s *storage.Store, c *storage.Session) {
		restMany := func() {
			for i := range 1100 {
				putReq(t, c, "q", inGroup(fmt.Sprint(i), 0, ""))
			}
			ackAll(t, c, "q")
		}

		restMany()
		time.Sleep(time.Millisecond)
		for range 2 {
			putReq(t, c, "q", inGroup("last", 0, "last"))
		}
		wantReserved(t, c, 2, "last")
		time.Sleep(100 * time.Millisecond)
		wantReserved(t, c, 1, "last")

		restMany()
		time.Sleep(3 * time.Second)
		if left := s.Stats().Rests; left != 0 {
			t.Errorf("housekeeping has left %d rests", left)
		}
	})
}

func TestOnlyAValidGroupRateActivatesFormat5(t *testing.T) {
	s := open(t, t.TempDir(), storage.Options{})
	noErrors(t, setGroupRate(s, "q", ""))
	for _, listed := range s.Settings(settings.Scope{Name: "q"}) {
		configure(t, s, listed.Name, listed.Value)
	}
	if setGroupRate(s, "q", "fast") == nil || setGroupRate(s, "a b", "5") == nil || s.Format() != queue.Format4 {
		t.Fatalf("an invalid change succeeded, or the format is %d", s.Format())
	}
	if err := setGroupRate(s, "q*", "5"); err != nil || s.Format() != queue.Format5 {
		t.Errorf("got %v and format %d, want format 5", err, s.Format())
	}

	old := open(t, t.TempDir(), storage.Options{MaxFormat: queue.Format4})
	err := setGroupRate(old, "q", "5")
	if !errors.Is(err, storage.ErrOldFormat) || !strings.HasPrefix(err.Error(), "group_rate is") {
		t.Errorf("with -max-format 4: got %v, want an ErrOldFormat that names the setting", err)
	}
	if _, created := old.Queue(q); created {
		t.Error("the refused setting has created its queue")
	}
}

func TestRestWakesAWorkerThatSkipsSuspects(t *testing.T) {
	withGroupRate(t, "5", func(t *testing.T, s *storage.Store, crashing *storage.Session) {
		configure(t, s, "max_deliveries", "5")
		for range 2 {
			putReq(t, crashing, "q", inGroup("", 0, "suspect"))
			reserve(t, crashing, storage.ReserveOptions{})
		}
		crashing.Close()

		c := s.NewSession()
		c.SetConcurrent()
		for i := range 2 {
			putReq(t, c, "q", inGroup("a", 0, fmt.Sprint("a", i)))
		}
		wantReserved(t, c, 4, "a0 suspect")
		wantAfter(t, c, 200*time.Millisecond, "a1")
	})
}
