package storage_test

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/testmode"
	"qserver/jobs/errorclass"
	"qserver/storage"
	"qserver/storage/queue"
)

// failNext reserves the next message of q and fails it. It does not commit.
func failNext(t *testing.T, c *storage.Session, why string, delay time.Duration) {
	t.Helper()
	d := reserve(t, c, storage.ReserveOptions{})
	if err := c.Fail(q, storage.Pick{Receipt: d.Receipt}, storage.Failure{How: queue.RetryAfterDelay, Delay: delay, Text: []byte(why)}); err != nil {
		t.Fatal(err)
	}
}

func retryCounts(t *testing.T, s *storage.Store) map[string]int64 {
	t.Helper()
	counts := make(map[string]int64)
	waitFor(t, "the retries to be restored", func() bool { _, complete := s.RetryGroups(q); return complete })
	groups, _ := s.RetryGroups(q)
	for _, g := range groups {
		counts[g.Text] = g.Count
	}
	return counts
}

func TestRetryGroupsMatchStoredMessages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir, random := t.TempDir(), testmode.Rand(t)
		s := open(t, dir, storage.Options{Window: 2})
		for step := range 200 {
			c := s.NewSession()
			why := []string{"HTTP 404", "HTTP 503", ""}[random.IntN(3)]
			delay := time.Duration(1+random.IntN(300)) * time.Second
			var err error
			switch n := random.IntN(20); {
			case n < 10 || step == 0:
				putReq(t, c, "q", storage.PutRequest{Delay: delay})
				putReq(t, c, "q", storage.PutRequest{Expire: time.Now().Add(100 * time.Second)})
				failNext(t, c, why, delay)
			case n < 13:
				time.Sleep(delay / 5)
			case n < 17:
				_, group := errorclass.Of([]byte(why))
				r := []storage.ActionRequest{{Do: storage.Redrive}, {Do: storage.Delete}, {Do: storage.MarkDead}, {To: "other", KeepDue: true}}[n-13]
				r.Queue, r.State, r.Expect = "q", storage.Delayed, retryCounts(t, s)[why]
				r.Filter = storage.MessageFilter{Retrying: true, HasErrorClass: true, ErrorClass: group}
				before, _ := s.Queue(q)
				a, err := s.StartAction(t.Context(), r)
				if err != nil {
					t.Fatal(err)
				}
				waitFor(t, "the action", func() bool { a, _ = s.ActionByID(a.ID); return a.Ended })
				dead, _ := s.CountMessages(t.Context(), q, storage.Dead, storage.MessageFilter{})
				if a.Done != r.Expect || r.Do == storage.MarkDead && dead != before.Dead+a.Done {
					t.Fatalf("step %d: %+v leaves %d dead letters", step, a, dead)
				}
			case n == 17:
				_, err = s.PurgeExpected(q, -1)
			default:
				c.Close()
				err = s.Close()
				s = open(t, dir, storage.Options{Window: 2})
				c = s.NewSession()
			}
			if err := cmp.Or(err, c.Commit()); err != nil {
				t.Fatal(err)
			}
			c.Close()
			synctest.Wait()
			got, want := retryCounts(t, s), make(map[string]int64)
			page, err := s.Messages(context.Background(), q, storage.Delayed, storage.MessageFilter{}, "", 1000)
			for _, m := range page.Messages {
				if m.Deliveries > 0 {
					want[string(m.Error)]++
				}
			}
			if err != nil || !maps.Equal(got, want) {
				t.Fatalf("step %d: groups %v, want %v (%v)", step, got, want, err)
			}
		}
	})
}

func TestListingRetriesSkipsPlainDelayedMessages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // all retries get the same due time
		s := open(t, t.TempDir(), storage.Options{})
		c := s.NewSession()
		defer c.Close()
		const plain, retries = 20_000, 600
		for i := range plain {
			if _, err := c.Enqueue(q, storage.PutRequest{Delay: time.Duration(1+i%3) * time.Hour}); err != nil {
				t.Fatal(err)
			}
		}
		putMany(t, s, "q", retries, 10)
		for i := range retries {
			failNext(t, c, fmt.Sprint("no user ", i), 2*time.Hour)
		}
		if err := c.Commit(); err != nil {
			t.Fatal(err)
		}
		if got := retryCounts(t, s); got["no user ‹n›"] != retries {
			t.Fatalf("groups: %v", got)
		}
		for _, limit := range []int{7, 250, 1000} {
			listed, searched := 0, int64(0)
			for after, more := "", true; more; more = after != "" {
				page, err := s.Messages(context.Background(), q, storage.Delayed, storage.MessageFilter{Retrying: true}, after, limit)
				if err != nil {
					t.Fatal(err)
				}
				listed, searched, after = listed+len(page.Messages), searched+page.Searched, page.Next
			}
			if listed != retries || searched > 2*retries {
				t.Errorf("pages of %d: listed %d of %d retries after reading %d rows", limit, listed, retries, searched)
			}
		}
	})
}

func TestStartReadsDelayedMessagesOnlyUpToTheLastRetry(t *testing.T) {
	for format, fullScans := range map[int]int{1: 1, 4: 0} {
		synctest.Test(t, func(t *testing.T) {
			dir := t.TempDir()
			newJobs := 2500
			if format == 1 {
				recorded(t, "delayed-1", dir) // with as many such jobs
				newJobs = 0
			}
			s := open(t, dir, storage.Options{})
			c := s.NewSession()
			for range newJobs {
				_, err := c.Enqueue(q, storage.PutRequest{Delay: 24 * time.Hour})
				noError(t, err)
			}
			for start := range 3 {
				put(t, c, "q", "job")
				failNext(t, c, "no", time.Duration(5-start)*time.Hour)
				noError(t, cmp.Or(c.Commit(), s.Close()))
				s = open(t, dir, storage.Options{})
				c = s.NewSession()
				want := int64(start + 1)
				if got := retryCounts(t, s)["no"]; got != want {
					t.Fatalf("format %d, start %d: found %d retries, want %d", format, start, got, want)
				}
				if rows, err := storage.RetryScanRows(s, q); err != nil || start >= fullScans && rows != want {
					t.Errorf("format %d, start %d: read %d rows for %d retries (%v)", format, start, rows, want, err)
				}
			}
		})
	}
}
