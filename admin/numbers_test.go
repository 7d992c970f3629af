package admin_test

import (
	"encoding/json"
	"fmt"
	"iter"
	"strings"
	"sync/atomic"
	"testing"

	"qserver/admin"
	"qserver/storage"
	"qserver/storage/settings"
)

// scanCounter counts the queues that are visited, and the copies of all settings or schedules.
type scanCounter struct {
	*storage.Store
	visited, copies atomic.Int64
}

func (s *scanCounter) EachQueue(after string, use func(*storage.QueueStats) bool) {
	s.Store.EachQueue(after, func(q *storage.QueueStats) bool {
		s.visited.Add(1)
		return use(q)
	})
}

func (s *scanCounter) EachSettings() iter.Seq2[settings.Scope, settings.Values] {
	s.copies.Add(1)
	return s.Store.EachSettings()
}

func (s *scanCounter) RecurringJobs() []storage.RecurringJob {
	s.copies.Add(1)
	return s.Store.RecurringJobs()
}

func TestRequestsDoNotRescan(t *testing.T) {
	const queues = 3000
	st := &scanCounter{Store: openStore(t)}
	c := st.NewSession()
	defer c.Close()
	for i := range queues {
		if _, err := c.Enqueue(fmt.Appendf(nil, "q%d.%04d", i%3, i), storage.PutRequest{}); err != nil {
			t.Fatal(err)
		}
	}
	if err := c.Commit(); err != nil {
		t.Fatal(err)
	}
	s := &admin.Server{}
	s.Attach(st)
	defer s.Close()
	for _, request := range []string{"POST queues/q1.0001/pause {}", "POST queues/q1.0004/resume {}", `PUT cron/job {"queue":"q","line":"@yearly","body":""}`} {
		words := strings.Fields(request)
		if w := askBody(t, s, words[0], "/api/v1/"+words[1], words[2]); w.Code != 200 {
			t.Fatalf("%s: got %d %s, want 200", request, w.Code, w.Body)
		}
	}
	listed := 0
	for next := "/api/v1/queues?prefix=q1.&limit=20"; next != ""; {
		var page struct {
			Queues          []struct{ Name string }
			Total, Matching int
			Next            string
		}
		if err := json.Unmarshal(askBody(t, s, "GET", next, "").Body.Bytes(), &page); err != nil || page.Total != queues || page.Matching != queues/3 {
			t.Fatalf("%s: got %+v, %v, want %d matching of %d", next, page, err, queues/3, queues)
		}
		for _, q := range page.Queues {
			if want := fmt.Sprintf("q1.%04d", 3*listed+1); q.Name != want {
				t.Fatalf("got %s, want %s", q.Name, want)
			}
			listed++
		}
		next = page.Next
	}
	if listed != queues/3 || st.visited.Load() > 20*queues || st.copies.Load() > 0 {
		t.Errorf("listed %d queues in 50 pages with %d visits and %d copies", listed, st.visited.Load(), st.copies.Load())
	}
}
