package admin_test

import (
	"fmt"
	"net/url"
	"testing"

	"qserver/storage"
	"qserver/storage/queue"
)

func (s *scenario) buryWith(n int, why string) {
	for range n {
		receipt := s.take(storage.ReserveOptions{})
		s.must(s.worker.End([]byte("q"), receipt, queue.Report{Cause: queue.CauseFailed, Retry: queue.RetryNever, Error: []byte(why)}))
		s.must(s.worker.Commit())
	}
}

func TestErrorSelectsTheSameBeyondTheListedGroups(t *testing.T) {
	for _, room := range []int{queue.MaxErrorGroups - 1, 2, 1, 0} {
		t.Run(fmt.Sprint("room for ", room), func(t *testing.T) {
			runScenario(t, func(s *scenario) {
				for i := range queue.MaxErrorGroups - room {
					s.buryWith(1, fmt.Sprintf("old %c%c", 'g'+i/16, 'g'+i%16))
				}
				s.buryWith(1, "HTTP 503")
				s.buryWith(1, "SMTP 421")
				s.buryWith(2, "HTTP 404")
				s.buryWith(2, "SMTP 9999")
				s.buryWith(3, "user 17 not found")
				s.buryWith(4, "user 18 not found")
				s.buryWith(1, "admin user 18 not found")

				for text, want := range map[string]int{
					"user ‹n› not found": 7,
					"user 18 not found":  4,
					"HTTP 404":           2,
					"HTTP ‹n›":           3,
					"SMTP ‹n›":           2,
				} {
					s.want("GET count?state=dead&error="+url.QueryEscape(text), "", 200, fmt.Sprintf(`"count":%d}`, want))
				}
				s.want("POST actions", `{"do": "delete", "filter": {"error": "not found"}}`, 404)

				// With room again, the error gets a group, but its earlier dead letters stay where they are.
				s.want("POST actions", `{"do": "delete", "filter": {"text": "old "}}`, 202)
				s.buryWith(1, "user 19 not found")
				s.want("POST actions", `{"do": "redrive", "filter": {"error": "user ‹n› not found"}}`, 202, `"left":8`)
				s.want("GET count?state=ready", "", 200, `"count":8}`)
			})
		})
	}
}
