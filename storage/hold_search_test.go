package storage_test

import (
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/testmode"
	"qserver/storage"
)

// atHoldLimit leaves q with as many holds as are allowed, and with more ordered groups that therefore wait.
func atHoldLimit(t *testing.T, waiting int, test func(t *testing.T, s *storage.Store)) {
	groupStates(t, func(t *testing.T, s *storage.Store, settle func() *storage.Store) {
		const limit = 20
		c := s.NewSession()
		putOrdered(t, c, "ordered", limit+waiting, 1)
		reserveBodies(t, c, limit)
		for range limit {
			noErrors(t, c.Release(q, storage.Pick{}, time.Hour))
		}
		s = settle()
		storage.LimitReservations(s, limit)
		test(t, s)
		noErrors(t, storage.CheckIndex(s))
	})
}

func TestPeekDoesNotReportTheHoldLimit(t *testing.T) {
	atHoldLimit(t, 1, func(t *testing.T, s *storage.Store) {
		c := s.NewSession()
		putReq(t, c, "q", inGroup("", 0, "plain"))
		wantReserved(t, c, 1, "plain") // the groups are next
		if _, _, err := c.Peek(q); err != nil || !s.Stats().LastHoldLimit.IsZero() {
			t.Errorf("the limit was reached at %v; %v", s.Stats().LastHoldLimit, err)
		}
	})
}

func TestUnorderedGroupsPassTheHoldLimit(t *testing.T) {
	for _, waiting := range []int{3, testmode.Size(3000, 30)} { // more than one search passes
		atHoldLimit(t, waiting, func(t *testing.T, s *storage.Store) {
			c, producer := s.NewSession(), s.NewSession()
			next := func(want string, cause func()) {
				t.Helper()
				w, _ := wait(c, storage.ReserveOptions{})
				synctest.Wait()
				cause()
				time.Sleep(time.Duration(waiting/1000) * time.Second)
				synctest.Wait()
				if _, d, _, err := w.Take(); string(d.Body) != want {
					t.Fatalf("behind %d ordered groups: got %q, %v; want %q", waiting, d.Body, err, want)
				}
			}
			enqueue := func() { putReq(t, producer, "q", inGroup("g", 2, "limited")) }
			next("limited", enqueue)
			next("limited", enqueue)
			next("", enqueue)
			next("limited", func() { ack(t, c, "q") })
		})
	}
}
