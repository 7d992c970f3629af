package admin_test

import (
	"fmt"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"qserver/access"
	"qserver/admin/api"
	"qserver/admin/routes"
	"qserver/internal/apitypes"
	"qserver/storage"
	"qserver/storage/queue"
)

func (s *scenario) ackFailed(n int, why string) {
	for range n {
		s.must(s.worker.AckFailed([]byte("q"), s.take(storage.ReserveOptions{}), []byte(why)))
		s.must(s.worker.Commit())
	}
}

func (s *scenario) putJob(class string) {
	s.must(s.put(storage.PutRequest{Body: fmt.Appendf(nil, `{"job_class":%q,"job_id":"1","arguments":[]}`, class)}))
}

func TestHandledFailuresAreAProblem(t *testing.T) {
	for _, tt := range []struct {
		name, want string
		cause      func(s *scenario)
	}{
		{"every job throws", "failing boom", func(s *scenario) { s.ackFailed(5, "boom"); time.Sleep(4 * time.Minute) }},
		{"two in five throw", "failing boom", func(s *scenario) {
			for range 20 {
				s.ackFailed(2, "boom")
				s.succeed(3)
			}
		}},
		{"healthy: one job throws", "", func(s *scenario) { s.ackFailed(1, "boom") }},
		{"healthy: the failures have stopped", "", func(s *scenario) { s.ackFailed(50, "boom"); time.Sleep(5 * time.Minute) }},
		{"healthy: throttled jobs wait, across a restart", "", func(s *scenario) {
			throttled := storage.ReleaseAfter(time.Hour)
			throttled.Expected = true
			for range 20 {
				s.must(s.worker.End([]byte("q"), s.take(storage.ReserveOptions{}), throttled))
				s.must(s.worker.Commit())
			}
			time.Sleep(11 * time.Second)
			if q := s.queue(); q.Problem != "" || q.FailedAttemptsTotal != 0 {
				s.Errorf("before the restart: %+v", q)
			}
			s.must(s.store.Close())
			s.start()
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			runScenario(t, func(s *scenario) {
				tt.cause(s)
				time.Sleep(11 * time.Second)
				if got := s.problems(); got != tt.want {
					s.Errorf("problems: %q, want %q", got, tt.want)
				}
			})
		})
	}
}

func TestHandledFailuresHaveGroups(t *testing.T) {
	runScenario(t, func(s *scenario) {
		began := time.Now().UTC()
		for i, class := range []string{"MailJob", "MailJob", "SmsJob"} {
			s.putJob(class)
			s.ackFailed(1, fmt.Sprintf("no user %d\nat line 7", i))
			time.Sleep(time.Second)
		}
		s.succeed(1)
		want := fmt.Sprintln("q MailJob no user ‹n› 2 0s 1s no user 1\nat line 7") + fmt.Sprintln("q SmsJob no user ‹n› 1 2s 2s no user 2\nat line 7")
		listed := func(path string) string {
			var list struct{ Failures []apitypes.FailureGroup }
			s.get(path, &list)
			var b strings.Builder
			for _, g := range list.Failures {
				fmt.Fprintln(&b, g.Queue, g.Class, g.Error, g.Count, g.First.Sub(began), g.Last.Sub(began), g.LastError)
			}
			return b.String()
		}
		for _, failedAttempts := range []int64{3, 0} { // before and after a restart
			if all, own := listed("failures"), listed("queues/q/failures"); all != want || own != want {
				s.Errorf("got\n%s\nand\n%s\nwant\n%s", all, own, want)
			}
			if q := s.queue(); q.AckedTotal != 4 || q.HandledFailuresTotal != 3 || q.FailedAttemptsTotal != failedAttempts || q.Dead+q.Items != 0 {
				s.Errorf("want 4 acks, 3 of them failures, and no copy: %+v", q)
			}
			s.must(s.store.Close())
			s.start()
		}
		if got := listed("failures?filter=Sms"); strings.Contains(got, "MailJob") || got == "" {
			s.Errorf("filtered by class: %s", got)
		}
		s.must(s.store.Close())
		time.Sleep(7 * 24 * time.Hour)
		s.start()
		if got := listed("failures"); got != "" {
			s.Errorf("after a week: %s", got)
		}
	})
}

// The dashboard links to Failures by these counts. Acks less handled_failures_total must remain the successes.
func TestRetriesInPlaceAreHandledFailuresButNoAcks(t *testing.T) {
	runScenario(t, func(s *scenario) {
		for range 6 {
			receipt := s.take(storage.ReserveOptions{}).Receipt
			s.must(s.worker.RetryInPlace([]byte("q"), receipt, storage.PutRequest{Delay: time.Hour}, []byte("boom")))
			s.must(s.worker.Commit())
		}
		time.Sleep(4 * time.Minute)

		var q map[string]any
		s.get("queues/q", &q)
		if q["handled_failures"] != 6.0 || q["acked_total"] != 0.0 || q["handled_failures_total"] != 0.0 {
			s.Errorf("want 6 handled failures and no ack: %v", q)
		}

		var summary struct{ Problems []map[string]any }
		s.get("summary", &summary)
		if len(summary.Problems) != 1 || summary.Problems[0]["handled_failures"] != 6.0 {
			s.Errorf("want a problem with 6 handled failures: %v", summary.Problems)
		}
	})
}

func TestHandledFailuresNeedTheSeePermission(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.ackFailed(1, "private")
		h := api.New(api.Options{Store: s.store})
		for granted, want := range map[string]bool{"see=q": true, "count=*": false, "count=* see=other": false} {
			permissions, err := access.Parse(granted)
			s.must(err)
			for _, path := range []string{"/failures", "/queues/q/failures"} {
				w := httptest.NewRecorder()
				h.ServeHTTP(w, httptest.NewRequestWithContext(access.WithUser(s.Context(), access.User{Name: "ann", Permissions: permissions}), "GET", routes.APIPrefix+path, nil))
				if strings.Contains(w.Body.String(), "private") != want {
					s.Errorf("%s with %s: %s", path, granted, w.Body)
				}
			}
		}
	})
}

func TestErrorGroupsNameTheJobClass(t *testing.T) {
	runScenario(t, func(s *scenario) {
		for _, job := range []struct {
			class string
			how   queue.Retry
		}{{"RetriedJob", queue.RetryAfterDelay}, {"DeadJob", queue.RetryNever}, {"DeletedJob", queue.RetryNever}} {
			s.putJob(job.class)
			s.must(s.worker.End([]byte("q"), s.take(storage.ReserveOptions{}), queue.Report{Cause: queue.CauseFailed, Retry: job.how, Delay: time.Hour, Error: []byte("boom")}))
			s.must(s.worker.Commit())
		}
		s.must(s.worker.DeleteDead([]byte("q"), 3)) // the group's sample
		var lists struct {
			Retries []apitypes.RetryGroup
			Errors  []apitypes.ErrorGroup
		}
		s.get("retries", &lists)
		s.get("errors", &lists)
		if len(lists.Retries) != 1 || lists.Retries[0].Class != "RetriedJob" || len(lists.Errors) != 1 || lists.Errors[0].Class != "DeadJob" {
			s.Errorf("the lists are %+v, want only RetriedJob in retries and DeadJob in errors", lists)
		}
	})
}
