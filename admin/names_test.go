package admin_test

import (
	"strings"
	"testing"
	"time"

	"qserver/admin"
	"qserver/storage"
)

// TestNamesOfAnyBytes: what JSON can't write is percent-encoded. Raw bytes that are no UTF-8 are an error: package json would make another name of them.
func TestNamesOfAnyBytes(t *testing.T) {
	st := openStore(t)
	s := &admin.Server{}
	s.Attach(st)
	defer s.Close()
	for _, tt := range []struct {
		request, body string
		status        int
	}{
		{"POST /api/v1/queues/mail/messages", `{"body":"a"}`, 200},
		{"POST /api/v1/queues/mail/actions", `{"do":"move","state":"ready","to":"caf` + "\xe9" + `"}`, 400},
		{"POST /api/v1/queues/mail/actions", `{"do":"move","state":"ready","to_escaped":"caf%E"}`, 400},
		{"POST /api/v1/queues/mail/actions", `{"do":"move","state":"ready","to":"tea","to_escaped":"caf%E9"}`, 400},
		{"POST /api/v1/queues/mail/actions", `{"do":"move","state":"ready","to_escaped":"caf%E9"}`, 202},
		{"PUT /api/v1/cron/daily", `{"queue_escaped":"caf%E9","line":"@daily","body":"x"}`, 200},
	} {
		method, target, _ := strings.Cut(tt.request, " ")
		if w := askBody(t, s, method, target, tt.body); w.Code != tt.status {
			t.Errorf("%s %q: %d %s, want %d", tt.request, tt.body, w.Code, w.Body, tt.status)
		}
	}
	if got := st.RecurringJobs(); len(got) != 1 || got[0].Queue != "caf\xe9" {
		t.Errorf("recurring jobs are %+v", got)
	}
	for begin := time.Now(); ; time.Sleep(time.Millisecond) {
		if q, _ := st.Queue([]byte("caf\xe9")); q.Ready == 1 {
			break
		} else if time.Since(begin) > time.Minute {
			t.Fatalf("the message has not moved: %+v", q)
		}
	}
}

// TestTakeIsNoWorker: who takes a message by one request is not among the workers that left.
func TestTakeIsNoWorker(t *testing.T) {
	st := openStore(t)
	s := &admin.Server{}
	s.Attach(st)
	defer s.Close()
	for _, ask := range []string{"messages", "messages", "take"} {
		body := map[string]string{"messages": `{"body": ""}`, "take": "{}"}[ask]
		if w := askBody(t, s, "POST", "/api/v1/queues/mail/"+ask, body); w.Code != 200 {
			t.Fatalf("%s: got %d %s, want 200", ask, w.Code, w.Body)
		}
	}
	if _, gone := st.Workers(); len(gone) != 0 {
		t.Errorf("there left %+v", gone)
	}
	worker := st.NewSession()
	if _, _, err := worker.Reserve([]byte("mail"), storage.ReserveOptions{}); err != nil {
		t.Fatal(err)
	}
	worker.Close()
	if _, gone := st.Workers(); len(gone) != 1 {
		t.Errorf("there left %+v, want the worker", gone)
	}
}

// A queue may be named as the addresses are.
func TestErrorsOfOddName(t *testing.T) {
	s := &admin.Server{}
	s.Attach(openStore(t))
	talk(t, s, []request{
		{"GET", "/api/v1/queues/%2Fapi%2Fv1/errors", "", 404, `{"error":"there is no queue \\"/api/v1\\""}`},
		{"GET", "/api/v1/errors", "", 200, `{"errors":\[\]}`},
	})
}
