package storage_test

import (
	"errors"
	"math"
	"testing"
	"testing/synctest"
	"time"

	"qserver/storage"
	"qserver/storage/queue"
)

// A replica derives the failure rate from the records, so the rate stays when the replica takes over.
func TestFailureRateSurvivesPromotion(t *testing.T) {
	const successes, jobs = 100, 12
	boom := []byte("boom")
	type report = queue.Report
	for _, tt := range []struct {
		name     string
		reports  []report // how each job's attempts end
		crashes  bool     // the worker then takes the job again, and disconnects
		together bool     // one worker has all jobs, so a crash makes them suspects
		failures int64    // for each job
	}{
		{name: "error", reports: []report{{Error: boom}}, failures: 1},
		{name: "no error", reports: []report{{}}, failures: 1},
		{name: "dead letter", reports: []report{{Retry: queue.RetryNever}}, failures: 1},
		{name: "expected", reports: []report{{Expected: true}}},
		{name: "requeue", reports: []report{{Cause: queue.CauseRequeued, Delay: time.Hour}}},
		{name: "give-back", reports: []report{{Cause: queue.CauseRequeued, Error: boom}, {Cause: queue.CauseRequeued, Delay: time.Hour, Error: boom}}},
		{name: "error after a give-back", reports: []report{{Cause: queue.CauseRequeued, Error: boom}, {Error: boom}}, failures: 1},
		{name: "crash", crashes: true, failures: 1},
		{name: "crash after an error", reports: []report{{Retry: queue.RetryAfterDelay, Error: boom}}, crashes: true, failures: 2},
		{name: "suspects", crashes: true, together: true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				o := storage.Options{Sync: storage.SyncNever, SegmentBytes: 1 << 20}
				master := open(t, t.TempDir(), o)
				master.Retention().Retain("2", 0)
				setting(t, master, "q", "backoff", "fixed:1h")
				setting(t, master, "q", "max_deliveries", "5")

				c := master.NewSession()
				for range successes {
					put(t, c, "q", "good")
					reserve(t, c, storage.ReserveOptions{})
					ack(t, c, "q")
				}

				for range jobs {
					put(t, c, "q", "bad")
					for _, e := range tt.reports {
						d := reserve(t, c, storage.ReserveOptions{})
						if err := errors.Join(c.End(q, storage.Pick{Receipt: d.Receipt}, e), c.Commit()); err != nil {
							t.Fatal(err)
						}
					}
					if tt.crashes {
						reserve(t, c, storage.ReserveOptions{})
					}
					if !tt.together {
						c.Close()
						c = master.NewSession()
					}
				}
				c.Close()
				if err := master.StepDown(testMaster); err != nil {
					t.Fatal(err)
				}

				slave := openSlave(t, t.TempDir(), o)
				ship(t, master, slave, 1<<20)
				if err := slave.Promote(); err != nil {
					t.Fatal(err)
				}

				failures := jobs * tt.failures
				rate := float64(failures) / float64(successes+failures)
				for name, s := range map[string]*storage.Store{"old master": master, "new master": slave} {
					st, _ := s.Queue(q)
					if st.FailedAttempts != failures || math.Abs(st.FailureRate-rate) > 0.001 {
						t.Errorf("%s: %d failures and a rate of %.3f, want %d and %.3f", name, st.FailedAttempts, st.FailureRate, failures, rate)
					}
				}
			})
		})
	}
}
