package admin_test

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"qserver/admin"
	"qserver/storage"
)

// busyStore has one queue, whose messages usually take so long.
type busyStore struct {
	*fakeStore
	work time.Duration
}

func (s busyStore) QueueTimes([]byte) (times storage.QueueTimes, ok bool) {
	times.Work.Add(s.work)
	return times, true
}

func (busyStore) Workers() ([]storage.Worker, []storage.Departure) { return nil, nil }

// TestProblems shows what is said about a queue.
func TestProblems(t *testing.T) {
	ago := func(minutes int) time.Time { return time.Now().Add(-time.Duration(minutes) * time.Minute) }
	for _, tt := range []struct {
		name string
		q    storage.QueueStats
		work time.Duration
		want string
	}{
		{"messages that nobody takes", storage.QueueStats{Ready: 3, Age: 2 * time.Minute}, 0, "no_worker"},
		{"they came just now", storage.QueueStats{Ready: 3, Age: time.Second}, 0, ""},
		{"a worker that hangs", storage.QueueStats{Ready: 3, Age: 20 * time.Minute, Working: 1, OldestReserved: 20 * time.Minute}, 0, "stuck"},
		{"workers that fail each", storage.QueueStats{Ready: 3, Age: 20 * time.Minute, LastAcked: ago(9), Waiters: 1}, 0, "stuck"},
		{"a backlog that is worked on", storage.QueueStats{Ready: 3, Age: 20 * time.Minute, LastAcked: ago(1), Working: 1}, 0, ""},
		{"jobs that take long", storage.QueueStats{Ready: 3, Age: 20 * time.Minute, LastAcked: ago(9), Working: 1}, 5 * time.Minute, ""},
		{"dead messages", storage.QueueStats{Dead: 1}, 0, "dead"},
	} {
		tt.q.Name = "mail"
		st := busyStore{newStore(), tt.work}
		st.queues = []storage.QueueStats{tt.q}
		s := &admin.Server{}
		s.Attach(st)
		var queue struct{ Problem string }
		var summary struct{ Problems []struct{ Kind string } }
		for target, answer := range map[string]any{"/api/v1/queues/mail": &queue, "/api/v1/summary": &summary} {
			if err := json.Unmarshal(ask(t, s, "GET", target).Body.Bytes(), answer); err != nil {
				t.Fatal(err)
			}
		}
		if queue.Problem != tt.want || len(summary.Problems) != min(len(tt.want), 1) || tt.want != "" && summary.Problems[0].Kind != tt.want {
			t.Errorf("%s: the queue has the problem %q, the summary %v, want %q", tt.name, queue.Problem, summary.Problems, tt.want)
		}
	}
}

// A stopped queue also seems to lack workers, which must not hide the cause.
func TestUnreadableDataNamesItsRemedy(t *testing.T) {
	st := busyStore{fakeStore: newStore()}
	st.queues = []storage.QueueStats{{Name: "mail", Ready: 3, Age: time.Hour, ReadError: "bad page"}}
	st.stats.RecentReadError = "bad key"
	st.stats.StoppedQueue = "mail"
	s := &admin.Server{}
	s.Attach(st)

	const remedy = "; if this lasts, switch to a replica, or stop the server and run qserver repair"
	for _, tt := range []struct{ target, want string }{
		{"/api/v1/summary", "mail: stopped, because the disk cannot read its jobs (bad page)" + remedy},
		{"/api/v1/summary", "the disk cannot read some stored data (bad key)" + remedy},
		{"/api/v1/status", "the disk cannot read some stored data (bad key)"},
		{"/api/v1/status", `queue \"mail\" is stopped, because the disk cannot read it; it may need qserver repair`},
		{"/api/v1/queues/mail", "(bad page)" + remedy},
	} {
		if got := ask(t, s, "GET", tt.target).Body.String(); !strings.Contains(got, tt.want) {
			t.Errorf("%s: got %s, want it to contain %q", tt.target, got, tt.want)
		}
	}
	if status := ask(t, s, "GET", "/readyz").Code; status != 200 {
		t.Errorf("/readyz: got status %d, want 200", status)
	}
}
