package storage_test

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"qserver/storage"
	"qserver/storage/offline"
	"qserver/storage/queue"
	"qserver/storage/settings"
)

func configure(t *testing.T, s *storage.Store, name, value string) {
	t.Helper()
	noErrors(t, s.ChangeSettings(settings.Scope{Name: "q"}, func(v *settings.Values) error { return v.Parse(name, value) }))
}

var toBack = queue.Report{Cause: queue.CauseFailed, Position: settings.PositionBack, Error: []byte("throttled")}

// Each failure takes 10 ms, so the first retries are due long before the last job has had its turn.
func TestFailingJobsDoNotStarveOthers(t *testing.T) {
	for position, want := range map[string]int{"keep": 0, "back": 20} {
		synctest.Test(t, func(t *testing.T) {
			s := open(t, t.TempDir(), storage.Options{Window: 8, Sync: storage.SyncNever})
			configure(t, s, "backoff", "fixed:1s")
			configure(t, s, "retry_position", position)
			c := s.NewSession()
			defer c.Close()
			for i := range 320 {
				put(t, c, "q", fmt.Sprint(i >= 300))
			}
			noErrors(t, s.Checkpoint(t.Context()))
			done := 0
			for range 320 {
				time.Sleep(10 * time.Millisecond)
				if d := reserve(t, c, storage.ReserveOptions{}); string(d.Body) == "true" {
					ack(t, c, "q")
					done++
				} else {
					noErrors(t, c.Fail(q, storage.Pick{}, storage.Failure{Text: []byte("no")}), c.Commit())
				}
			}
			if done != want {
				t.Errorf("retry_position=%s: %d good jobs ran in one pass, want %d", position, done, want)
			}
		})
	}
}

func TestPositionsSurviveMaintenance(t *testing.T) {
	dir := t.TempDir()
	s := open(t, dir, storage.Options{Window: 2})
	c := s.NewSession()
	var ids []uint64
	for i := range 6 {
		ids = append(ids, put(t, c, "q", fmt.Sprint(i)))
	}
	for range 3 {
		reserve(t, c, storage.ReserveOptions{})
		noErrors(t, c.End(q, storage.Pick{}, toBack), c.Commit())
	}
	c.Close()
	_, err := s.Messages(context.Background(), q, storage.Ready, storage.MessageFilter{}, "", 10) // moves the rows to the ready lane
	noErrors(t, err, s.Close(), storage.ForgetIDs(dir))

	s = open(t, dir, storage.Options{Window: 2})
	for _, id := range ids {
		if m, err := s.Message(q, id, 10); err != nil || m.ID != id {
			t.Errorf("message %d: got %+v, %v", id, m, err)
		}
	}
	dir = t.TempDir()
	noErrors(t, s.SnapshotTo(t.Context(), filepath.Join(dir, "tree")), s.Close())
	_, _, err = offline.Defrag(dir, nil)
	noErrors(t, err)
	if report, err := offline.Check(dir, nil); err != nil || len(report.Problems) > 0 {
		t.Fatalf("check: %+v, %v", report.Problems, err)
	}
	s = open(t, dir, storage.Options{Window: 2})
	c = s.NewSession()
	defer c.Close()
	put(t, c, "q", "new")
	if got, want := drain(t, s, "q"), []string{"3", "4", "5", "0", "1", "2", "new"}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestSavingProgressIsNoAttempt(t *testing.T) {
	s := open(t, t.TempDir(), storage.Options{})
	configure(t, s, "max_deliveries", "3")
	c := s.NewSession()
	defer c.Close()
	put(t, c, "q", "0")
	for i := range 4 {
		d := reserve(t, c, storage.ReserveOptions{})
		noErrors(t, c.ReplaceBody(q, d.Receipt, fmt.Append(nil, i+1), 0, time.Time{}), c.Commit())
	}
	reserve(t, c, storage.ReserveOptions{})
	noErrors(t, c.Fail(q, storage.Pick{}, storage.Failure{}), c.Commit())
	if d := reserve(t, c, storage.ReserveOptions{}); string(d.Body) != "4" || d.Deliveries != 1 {
		t.Errorf("got %q after %d attempts, want 4 after 1", d.Body, d.Deliveries)
	}
}

func TestRemovedLeaseWithoutAConnectionWaitsForTheBackoff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := open(t, t.TempDir(), storage.Options{})
		configure(t, s, "backoff", "fixed:60s")
		worker, c := s.NewSession(), s.NewSession()
		defer c.Close()
		put(t, c, "q", "a")
		d := reserve(t, worker, storage.ReserveOptions{Lease: time.Hour})
		worker.Close()
		noErrors(t, c.Touch(q, storage.Pick{Receipt: d.Receipt}, 0), c.Commit())
		time.Sleep(59 * time.Second)
		wantCounts(t, s, "q", 1, 0, 0)
		time.Sleep(2 * time.Second)
		wantCounts(t, s, "q", 1, 1, 0)
	})
}
