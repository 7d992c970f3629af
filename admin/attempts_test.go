package admin_test

import (
	"context"
	"encoding/json"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"qserver/internal/relay"
	"qserver/storage"
)

func (s *scenario) wantDead(want int64) {
	s.Helper()
	if q, _ := s.store.Queue([]byte("q")); q.Dead != want || q.Ready != 1-want {
		s.Errorf("%d ready and %d dead, want %d and %d", q.Ready, q.Dead, 1-want, want)
	}
}

func TestOperatorsReleaseCountsNoAttempt(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.call("PATCH", "settings", `{"max_deliveries": 1}`)
		for _, lease := range []time.Duration{0, time.Hour} {
			s.take(storage.ReserveOptions{Lease: lease})
			time.Sleep(time.Second) // the lease is logged
			s.call("POST", "actions", `{"do": "release"}`)
			time.Sleep(time.Second)
			s.wantDead(0)
		}
		s.must(s.store.Close())
		s.start()
		s.wantDead(0)
	})
}

func TestForwardedTakeCountsOnlyIfItsFollowerSurvives(t *testing.T) {
	for follower, dead := range map[string]int64{"dies": 0, "cancels": 0, "survives": 1} {
		runScenario(t, func(s *scenario) {
			s.call("PATCH", "settings", `{"max_deliveries": 1}`)
			s.must(s.put(storage.PutRequest{}))
			p := &relay.Prober{Alive: func(string) bool { return follower != "dies" }}
			ctx, cancel := context.WithCancel(p.With(s.Context(), "follower"))
			defer cancel()
			if follower == "cancels" {
				cancel()
			}

			r := httptest.NewRequestWithContext(ctx, "POST", "/api/v1/queues/q/take", strings.NewReader(`{"lease": "1s"}`))
			r.Header.Set("Qserver-Rights", "take=q")
			w := httptest.NewRecorder()
			if s.server.Trusted().ServeHTTP(w, r); !strings.Contains(w.Body.String(), "receipt") {
				s.Fatalf("forwarded take: got %d %s, want a receipt", w.Code, w.Body)
			}
			time.Sleep(2 * time.Second)
			s.wantDead(dead)
		})
	}
}

func TestSummaryCountsSharedSlots(t *testing.T) {
	runScenario(t, func(s *scenario) {
		worker := s.store.NewSession()
		defer worker.Close()
		worker.SetSlots(10)
		worker.Wait([][]byte{[]byte("q")}, []storage.ReserveOptions{{}}, func() {})

		var summary struct{ Workers int }
		s.must(json.Unmarshal(ask(s, s.server, "GET", "/api/v1/summary").Body.Bytes(), &summary))
		if summary.Workers != 10 {
			s.Errorf("%d workers, want 10", summary.Workers)
		}
	})
}

func TestSummaryCountsAWorkerBetweenAttempts(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.fail(5, "boom", time.Hour)
		for _, want := range []int{1, 0} {
			time.Sleep(40 * time.Second)
			var summary struct{ Workers int }
			s.must(json.Unmarshal(ask(s, s.server, "GET", "/api/v1/summary").Body.Bytes(), &summary))
			if summary.Workers != want {
				s.Errorf("%d workers, want %d", summary.Workers, want)
			}
		}
	})
}
