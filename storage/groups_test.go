package storage_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"qserver/storage"
	"qserver/storage/queue"
	"qserver/storage/settings"
)

func inGroup(group string, limit settings.GroupLimit, body string) storage.PutRequest {
	return storage.PutRequest{Group: group, GroupLimit: limit, Body: []byte(body)}
}

// groupStates runs a test three times. Its calls of settle leave the store as it is, restart it, or promote a slave.
func groupStates(t *testing.T, test func(t *testing.T, s *storage.Store, settle func() *storage.Store)) {
	for _, state := range []string{"fresh", "restarted", "promoted"} {
		t.Run(state, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				dir, o := t.TempDir(), storage.Options{RetainAll: true, Window: 4, Sync: storage.SyncNever}
				s := open(t, dir, o)
				var slave *storage.Store
				if state == "promoted" {
					slave = open(t, t.TempDir(), storage.Options{Master: testMaster, RetainAll: true, Window: 4})
				}
				test(t, s, func() *storage.Store {
					switch state {
					case "restarted":
						noErrors(t, s.Close())
						s = open(t, dir, o)
					case "promoted":
						noErrors(t, s.StepDown(testMaster))
						ship(t, s, slave, 1<<16)
						noErrors(t, slave.Checkpoint(t.Context()), slave.Promote())
						s, slave = slave, s
					}
					return s
				})
			})
		})
	}
}

// reserveBodies reserves up to n messages of q with a lease, and returns their sorted bodies.
func reserveBodies(t *testing.T, c *storage.Session, n int) string {
	t.Helper()
	var bodies []string
	for range n {
		d, ok, err := c.Reserve(q, storage.ReserveOptions{Lease: 24 * time.Hour})
		if noErrors(t, err); ok {
			bodies = append(bodies, string(d.Body))
		}
	}
	slices.Sort(bodies)
	return strings.Join(bodies, " ")
}

func wantReserved(t *testing.T, c *storage.Session, n int, want string) {
	t.Helper()
	if got := reserveBodies(t, c, n); got != want {
		t.Fatalf("%d gets returned %q, want %q", n, got, want)
	}
}

func TestGroupIsServedBesideAFlood(t *testing.T) {
	for _, flood := range []string{"big", ""} {
		t.Run("flood="+flood, func(t *testing.T) {
			groupStates(t, func(t *testing.T, s *storage.Store, settle func() *storage.Store) {
				c := s.NewSession()
				for i := range 500 {
					putReq(t, c, "q", inGroup(flood, 0, fmt.Sprint("big", i)))
				}
				putReq(t, c, "q", inGroup("small", 0, "small"))
				wantReserved(t, settle().NewSession(), 2, "big0 small")
			})
		})
	}
}

func TestGroupLimitFollowsOptionAndSetting(t *testing.T) {
	groupStates(t, func(t *testing.T, s *storage.Store, settle func() *storage.Store) {
		configure(t, s, "group_limit", "1")
		c := s.NewSession()
		for i := range 4 {
			putReq(t, c, "q", inGroup("a", 0, fmt.Sprint("a", i)))
			putReq(t, c, "q", inGroup("b", 2, fmt.Sprint("b", i)))
			putReq(t, c, "q", inGroup("c", settings.GroupUnlimited, fmt.Sprint("c", i)))
		}
		wantReserved(t, c, 20, "a0 b0 b1 c0 c1 c2 c3")

		s = settle() // the leases keep their slots
		c = s.NewSession()
		wantReserved(t, c, 20, "")
		if _, ok, err := c.Peek(q); ok || err != nil {
			t.Errorf("Peek behind full groups: %v, %v", ok, err)
		}
		w, woken := wait(c, storage.ReserveOptions{})
		noErrors(t, s.ChangeSettings(settings.Scope{Name: "q"}, func(v *settings.Values) error { return v.Parse("group_limit", "") }))
		<-woken
		if _, d, _, err := w.Take(); string(d.Body) != "a1" {
			t.Errorf("after the setting was removed, the waiting get returned %q, %v", d.Body, err)
		}
		wantReserved(t, c, 20, "a2 a3")
	})
}

func TestOrderedRetryHoldsOnlyItsGroup(t *testing.T) {
	groupStates(t, func(t *testing.T, s *storage.Store, settle func() *storage.Store) {
		configure(t, s, "retry_position", "back")
		c := s.NewSession()
		for i := range 2 {
			putReq(t, c, "q", inGroup("o", settings.GroupOrdered, fmt.Sprint("ordered", i)))
			putReq(t, c, "q", inGroup("n", 1, fmt.Sprint("numeric", i)))
		}
		wantReserved(t, c, 9, "numeric0 ordered0")
		for range 2 {
			noErrors(t, c.Release(q, storage.Pick{}, time.Minute), c.Commit())
		}
		wantReserved(t, settle().NewSession(), 9, "numeric1")

		time.Sleep(2 * time.Minute)
		c = settle().NewSession()
		synctest.Wait()
		wantReserved(t, c, 9, "ordered0")
		noErrors(t, c.Fail(q, storage.Pick{}, storage.Failure{How: queue.RetryNever}), c.Commit())
		wantReserved(t, c, 9, "ordered1")
	})
}

// Twenty workers serve a tenant whose jobs take 10 s and one whose jobs take 0.1 s.
func TestGroupsShareWorkerTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := open(t, t.TempDir(), storage.Options{Sync: storage.SyncNever})
		c := s.NewSession()
		for i := range 8000 {
			took := "100ms"
			if i < 200 {
				took = "10s"
			}
			_, err := c.Enqueue(q, inGroup(took, 0, took))
			noErrors(t, err)
		}
		noErrors(t, c.Commit())
		var mu sync.Mutex
		var wg sync.WaitGroup
		worked, end := map[time.Duration]time.Duration{}, time.Now().Add(time.Minute)
		for range 20 {
			wg.Go(func() {
				for c := s.NewSession(); time.Now().Before(end); ack(t, c, "q") {
					body, _ := get(t, c, "q")
					took, _ := time.ParseDuration(body)
					mu.Lock()
					worked[took] += min(took, time.Until(end))
					mu.Unlock()
					time.Sleep(took)
				}
			})
		}
		wg.Wait()
		share := worked[10*time.Second].Seconds() / (20 * time.Minute).Seconds()
		if t.Logf("the slow tenant's share: %.3f", share); share < 0.45 || share > 0.55 {
			t.Errorf("the slow tenant got %.0f%% of the workers' time, want 45%% to 55%%", 100*share)
		}
	})
}

// The expired or deleted messages of one group are skipped a few at a time, while the other groups take their turns.
func TestRemovedFloodDoesNotHoldUpOtherGroups(t *testing.T) {
	for _, how := range []string{"expired", "purged"} {
		t.Run(how, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				dir, o := t.TempDir(), storage.Options{Sync: storage.SyncNever, MinFreeDisk: 1}
				s := open(t, dir, o)
				c := s.NewSession()
				for range 40_000 {
					_, err := c.Enqueue(q, storage.PutRequest{Group: "flood", Expire: time.Now().Add(time.Hour)})
					noErrors(t, err)
				}
				noErrors(t, c.Commit(), s.Close())
				s, err := storage.OpenPassive(dir, o) // which neither expires nor sweeps them
				noErrors(t, err)
				if how == "purged" {
					_, err = s.Purge(q)
					noErrors(t, err)
				}
				c = s.NewSession()
				for i := range 3 {
					putReq(t, c, "q", inGroup("small", 0, fmt.Sprint(i)))
				}
				noErrors(t, s.Close())
				s, err = storage.OpenPassive(dir, o)
				noErrors(t, err)
				defer s.Close()
				storage.SetSkipBytes(s, 2000)
				time.Sleep(2 * time.Hour)
				wantReserved(t, s.NewSession(), 3, "0 1 2")
			})
		})
	}
}

func TestAgeOfGroupedMessages(t *testing.T) {
	groupStates(t, func(t *testing.T, s *storage.Store, settle func() *storage.Store) {
		c := s.NewSession()
		for _, group := range []string{"a", "b", "c"} {
			putReq(t, c, "q", inGroup(group, 0, ""))
			time.Sleep(time.Minute)
		}
		s = settle()
		if st, _ := s.Queue(q); st.Age != 3*time.Minute {
			t.Errorf("age %v, want 3m", st.Age)
		}
		drain(t, s, "q")
		putReq(t, s.NewSession(), "q", inGroup("a", 0, ""))
		time.Sleep(time.Second)
		if st, _ := s.Queue(q); st.Age != time.Second {
			t.Errorf("age %v after the old messages have left, want 1s", st.Age)
		}
	})
}

func TestBadGroupIsRefused(t *testing.T) {
	s := open(t, t.TempDir(), storage.Options{})
	for _, tt := range []struct {
		p    storage.PutRequest
		want error
	}{
		{storage.PutRequest{Group: strings.Repeat("g", queue.MaxGroupName+1)}, storage.ErrBadOption},
		{storage.PutRequest{Group: "\xff"}, storage.ErrBadOption},
		{storage.PutRequest{Key: "\xff"}, storage.ErrBadOption},
		{storage.PutRequest{GroupLimit: 1}, storage.ErrBadOption},
		{storage.PutRequest{Group: "g", GroupLimit: settings.MaxGroupLimit + 1}, storage.ErrBadOption},
		{storage.PutRequest{Group: "g", Priority: queue.MaxGroupPriority + 1}, storage.ErrBadOption},
	} {
		if _, err := s.NewSession().Enqueue(q, tt.p); !errors.Is(err, tt.want) {
			t.Errorf("%+v: %v, want %v", tt.p, err, tt.want)
		}
		if _, exists := s.Queue(q); exists {
			t.Errorf("%+v has created the queue", tt.p)
		}
	}
}
