package history_test

import (
	"math"
	"os"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"qserver/admin/history"
)

// In each second, 10 attempts end: 6 succeed, 3 are handled failures and 1 is retried.
func TestFailures(t *testing.T) {
	for name, tt := range map[string]struct {
		earlier func(t *testing.T, path string) // what an earlier release does to the file
		rate    float64
	}{
		"this release": {func(*testing.T, string) {}, 0.4},
		"a file of an earlier release": {func(t *testing.T, path string) {
			if err := os.Truncate(path, history.FailuresAt); err != nil {
				t.Fatal(err)
			}
		}, math.NaN()},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				path, f, began := t.TempDir()+"/history", &fake{}, time.Now()
				q := f.queue("jobs")
				f.live = func() {
					seconds := int64(time.Since(began).Seconds())
					q.TotalAcked, q.TotalHandled, q.FailedAttempts = 9*seconds, 3*seconds, 4*seconds
				}
				r := open(t, path)
				during(t, r, f, 30*time.Minute)
				if got := r.Recent("jobs"); got.Out != 6 || got.Handled != 3 {
					t.Errorf("got %+v, want 6 out and 3 handled", got)
				}
				if err := r.Close(); err != nil {
					t.Fatal(err)
				}
				tt.earlier(t, path)
				r = open(t, path)
				for _, over := range []history.Range{history.Hour, history.Day} {
					s := r.Series("jobs", over).Values
					i := len(s["out"]) - 3
					if out, failed, rate := s["out"][i], s["failed"][i], s["failure_rate"][i]; !near(out, 6) || !near(failed, 10*tt.rate) || !near(rate, tt.rate) {
						t.Errorf("range %d: %v out, %v failed, at a rate of %v; want 6 out at a rate of %v", over, out, failed, rate, tt.rate)
					}
				}
			})
		})
	}
}

func TestNoStepEndsBeforeItsFailures(t *testing.T) {
	f, r := &fake{}, open(t, t.TempDir()+"/history")
	q, deploy := f.queue("jobs"), time.Date(2026, 3, 1, 12, 0, 2, 0, time.UTC)
	history.Sample(r, f, deploy.Add(-5*time.Second), 0)
	q.FailedAttempts = 50
	history.Sample(r, f, deploy.Add(5*time.Second), 10*time.Second)
	for _, over := range []history.Range{history.Hour, history.Day, history.Week} {
		s := r.Series("jobs", over)
		first := slices.IndexFunc(s.Values["failed"], func(v float64) bool { return v > 0 })
		if end := s.From.Add(time.Duration(first+1) * s.Step); end.Before(deploy) {
			t.Errorf("range %d: the failures are in the step that ends at %v, before their cause at %v", over, end, deploy)
		}
	}
}
