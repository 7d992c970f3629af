package admin_test

import (
	"net/http"
	"strings"
	"testing"

	"qserver/admin"
)

func TestMisplacedParameters(t *testing.T) {
	st, s := openStore(t), &admin.Server{}
	s.Attach(st)
	defer s.Close()
	const q = " /api/v1/queues/q/"
	for _, tt := range []struct{ request, body, refusal string }{
		{"POST" + q + "messages?utm_source=x&_=1&t=1700000000&odd=%zz", `{"body": "a", "key": "k"}`, ""},
		{"POST" + q + "messages?delay=1h", `{"body": "b"}`, "query parameter delay would be ignored"},
		{"POST" + q + "messages?delay=1h;ttl=2h", `{"body": "b"}`, "delay"},
		{"POST /api/v1/queue/messages?name=q&pri=1", `{"body": "b"}`, "pri"},
		{"POST" + q + "take?lease=1h", "", "lease"},
		{"POST" + q + "pause?until=1h", "", "until"},
		{"POST" + q + "actions?filter=x", `{"do": "delete", "state": "ready"}`, "filter"},
		{"PATCH" + q + "settings?max_deliveries=3", "{}", "max_deliveries"},
		{"DELETE" + q + "keys?key=k&key=l", "", "key has several values"},
		{"POST" + q + "pause?what=both&queue=q&until=&timeout=30", `{"what": "both"}`, ""},
		{"POST" + q + "pause?what=both", `{"what": "enqueue"}`, "what"},
		{"POST" + q + "resume", `{"what": "enqueue"}`, "what would be ignored"},
		{"POST" + q + "resume?what=reserve", "", "what would be ignored"},
		{"POST" + q + "resume", `{"group": "g"}`, "group"},
		{"POST" + q + "resume?force=true", `{"what": "both", "queue": "q", "group": null}`, ""},
		{"POST" + q + "pause", `{"what": "enqueue", "until": "1h"}`, ""},
		{"POST" + q + "resume", `{"what": "enqueue", "until": "1h"}`, ""},
		{"PUT /api/v1/cron/j", `{"queue": "r", "line": "@yearly", "body": ""}`, ""},
		{"DELETE /api/v1/cron/j", `{"queue": "r", "line": "@yearly"}`, ""},
		{"DELETE" + q + "keys?key=k", `{"key": "l"}`, "key"},
		{"GET" + q + "messages?queue=q", "", ""},
		{"GET" + q + "messages/1?state=ready", "", ""},
		{"GET /api/v1/errors?state=dead", "", ""},
		{"GET /api/v1/summary?key=for-a-gateway", "", ""},
		{"POST /rpc/synchronize?queue=q", "DB=0", ""},
		{"POST /rpc/clear", `{"queue": "other"}`, "Content-Type"},
		{"POST /rpc/clear", "DB=1", "Content-Type"},
		{"POST /api/v1/cron/j/pause", "until=1h", "until"},
		{"POST" + q + "resume", `{"comment": "x", "reason": "fixed"}`, ""},
		{"GET" + q + "messages?key=other", "", "key"},
		{"GET /api/v1/errors?queue=other", "", "queue"},
		{"GET /api/v1/workers?limit=1000&filter=", "", ""},
		{"GET /queue?name=q&filter=x", "", ""}, // a page's parameters are not meant for its endpoint
		{"POST /rpc/clear?queue=other", "", "queue"},
		{"POST /rpc/synchronize", "command=backup", "Content-Type"},
		{"POST /rpc/synchronize", "{}", ""},
	} {
		want := http.StatusOK
		if tt.refusal != "" {
			want = http.StatusBadRequest
		}
		method, target, _ := strings.Cut(tt.request, " ")
		if w := askBody(t, s, method, target, tt.body); w.Code/100 != want/100 || !strings.Contains(w.Body.String(), tt.refusal) {
			t.Errorf("%s %s: got %d %.200s, want %d %s", tt.request, tt.body, w.Code, w.Body, want, tt.refusal)
		}
	}
	if got, _ := st.Queue([]byte("q")); got.TotalItems != 1 || got.Ready != 1 {
		t.Errorf("got %d enqueued and %d ready, want only the first message", got.TotalItems, got.Ready)
	}
}
