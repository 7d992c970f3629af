package admin_test

import (
	"testing"
	"time"

	"qserver/admin"
	"qserver/storage"
)

func TestTakeNamesItsWorker(t *testing.T) {
	s := &admin.Server{}
	s.Attach(openStore(t))
	defer s.Close()
	talk(t, s, []request{
		{"POST", "/api/v1/queues/q/messages", `{"body": ""}`, 200, `.*`},
		{"POST", "/api/v1/queues/q/take", `{"worker": "a\nb"}`, 400, `.*worker: expected a name.*`},
		{"POST", "/api/v1/queues/q/take", `{"worker": "web-1", "lease": "1h"}`, 200, `(?s).*"id":1,.*`},
		{"GET", "/api/v1/queues/q/messages/1", "", 200, `.*"holder":{[^}]*"name":"web-1".*`},
	})
}

func TestDelayHasMillisecondPrecision(t *testing.T) {
	s, st := &admin.Server{}, openStore(t)
	s.Attach(st)
	defer s.Close()
	askBody(t, s, "POST", "/api/v1/queues/q/messages", `{"body": "", "delay": "1h7ms"}`)
	m, err := st.Message([]byte("q"), 1, 0)
	if err != nil || m.State != storage.Delayed || m.Due.Sub(m.Enqueued) != time.Hour+7*time.Millisecond {
		t.Errorf("message 1: got %+v, %v, want it delayed by an hour and 7 ms", m, err)
	}
}
