package admin_test

import (
	"encoding/json"
	"testing"
	"time"

	"qserver/internal/apitypes"
	"qserver/storage"
	"qserver/storage/queue"
)

func (s *scenario) get(path string, answer any) {
	s.Helper()
	s.must(json.Unmarshal(ask(s, s.server, "GET", "/api/v1/"+path).Body.Bytes(), answer))
}

func (s *scenario) queue() (q apitypes.Queue) {
	s.get("queues/q", &q)
	return q
}

func TestFailureRateAsAProblem(t *testing.T) {
	const day = 24 * time.Hour
	mixed := func(s *scenario, rounds, failures, successes int) {
		for range rounds {
			s.succeed(successes)
			s.fail(failures, "HTTP 503", day)
			time.Sleep(time.Second)
		}
	}
	for _, tt := range []struct {
		name, want string
		cause      func(s *scenario)
	}{
		{"two in five", "failing HTTP 503", func(s *scenario) { mixed(s, 20, 2, 3); s.fail(1, "rare", day) }},
		{"two in five after a good start", "failing HTTP 503", func(s *scenario) { s.succeed(100); mixed(s, 60, 2, 3) }},
		{"failures in waves", "failing HTTP 503", func(s *scenario) { mixed(s, 3, 40, 60); s.succeed(60) }},
		{"retries that succeed at once", "failing boom", func(s *scenario) {
			for range 20 {
				s.fail(1, "boom", 0)
				s.succeed(1)
			}
		}},
		{"healthy: some minutes after these", "", func(s *scenario) {
			for range 20 {
				s.fail(1, "boom", 0)
				s.succeed(1)
			}
			time.Sleep(5 * time.Minute)
		}},
		{"healthy: one failure in two attempts", "", func(s *scenario) { s.fail(1, "boom", day); s.succeed(1) }},
		{"healthy: one in five", "", func(s *scenario) { mixed(s, 50, 1, 4) }},
		{"healthy: the cause was fixed", "", func(s *scenario) { mixed(s, 20, 2, 3); s.succeed(6) }},
		{"healthy: a stray failure after an outage", "", func(s *scenario) { mixed(s, 1, 30, 0); mixed(s, 1, 1, 20); s.succeed(1) }},
		{"healthy: the rate has fallen", "", func(s *scenario) { mixed(s, 20, 2, 3); mixed(s, 20, 1, 9) }},
	} {
		t.Run(tt.name, func(t *testing.T) {
			runScenario(t, func(s *scenario) {
				tt.cause(s)
				time.Sleep(11 * time.Second)
				if got := s.problems(); got != tt.want {
					s.Errorf("problems: %q at a rate of %v, want %q", got, s.queue().FailureRate, tt.want)
				}
			})
		})
	}
}

func TestOnlyFailuresAreCounted(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.succeed(2)
		s.fail(1, "boom", 24*time.Hour)
		s.must(s.worker.End([]byte("q"), s.take(storage.ReserveOptions{}), queue.Report{Cause: queue.CauseRequeued}))
		s.take(storage.ReserveOptions{})
		s.crash()
		s.succeed(1)
		var status apitypes.Status
		var summary apitypes.Summary
		s.get("status", &status)
		s.get("summary", &summary)
		if q := s.queue(); q.FailedAttemptsTotal != 1 || q.FailureRate != 0.25 || status.Messages.FailedAttemptsTotal != 1 || summary.FailureRate != 0.25 {
			s.Errorf("want 1 failure in 4 attempts:\n%+v\n%+v\n%+v", q, status.Messages, summary)
		}
		time.Sleep(15 * time.Minute)
		if q := s.queue(); q.FailureRate != 0 {
			s.Errorf("an idle queue has a failure rate of %v", q.FailureRate)
		}
	})
}

func TestErrorFiltersWithHosts(t *testing.T) {
	for _, state := range []string{"dead", "retrying"} {
		runScenario(t, func(s *scenario) {
			if state == "dead" {
				s.call("PATCH", "settings", `{"max_deliveries": 1}`)
			}
			s.fail(1, "HTTP 503 from https://a.example/x", time.Hour)
			s.fail(2, "HTTP 503 from https://b.example/x", time.Hour)
			for filter, want := range map[string]int64{
				"HTTP+503+from+https://a.example/‹path›": 1,
				"HTTP+503+from+https://b.example/x":      2,
				"HTTP+503+from+https:‹path›":             3, // as an earlier release listed them
			} {
				var got apitypes.Count
				if s.get("queues/q/count?state="+state+"&error="+filter, &got); got.Count != want {
					s.Errorf("%s with %s: %d, want %d", state, filter, got.Count, want)
				}
			}
		})
	}
}
