package admin_test

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	_ "time/tzdata"

	"qserver/admin"
	"qserver/storage"
)

// TestCron asks for recurring jobs, with a store that keeps them.
func TestCron(t *testing.T) {
	st := openStore(t)
	s := &admin.Server{}
	s.Attach(st)

	const (
		cron  = "/api/v1/cron"
		day   = `\d{4}-\d\d-\d\dT06:00:00\+0[12]:00`
		daily = `"name":"daily","queue":"mail","queue_escaped":"mail","line":"0 6 \* \* \* Europe/Berlin","body":"report","flags":0,"priority":1024,"ttl_ms":0,"missed":"once"`
		odd   = `{"name":"a/b","queue":"q","queue_escaped":"q","line":"at 2100-01-01T00:00:00Z","body_base64":"/wA=","flags":4,"priority":0,"ttl_ms":1000,` +
			`"missed":"skip","paused":false,"next":"2100-01-01T00:00:00Z"}`
		once   = `,"coming":\["2100-01-01T00:00:00Z"\]}` // what answers have in addition
		coming = `,"coming":\[("[^"]*T0[45]:00:00Z",?){24}\]}`
	)
	talk(t, s, []request{
		{"GET", cron, "", 200, `{"schedules":\[\]}`},
		{"PUT", cron + "/daily", `{"queue":"mail","line":"0 6 * * * Europe/Berlin","body":"report"}`, 200, `{` + daily + `,"paused":false,"next":"` + day + `"` + coming},
		{"PUT", cron + "/a%2Fb", strings.NewReplacer(`,"next":"2100-01-01T00:00:00Z"`, "").Replace(odd), 200, strings.TrimSuffix(odd, "}") + once},
		{"GET", cron + "/a%2Fb", "", 200, strings.TrimSuffix(odd, "}") + once},
		{"GET", cron + "?limit=1", "", 200, `{"schedules":\[` + strings.TrimSuffix(odd, "}") + once + `\],"next":"/api/v1/cron\?after=a%2Fb\\u0026limit=1"}`},
		{"GET", cron + "?after=a%2Fb&limit=1", "", 200, `{"schedules":\[{` + daily + `.*}\]}`},
		{"POST", cron + "/daily/pause", "", 200, `{` + daily + `,"paused":true}`},
		{"PUT", cron + "/daily", `{"queue":"mail","line":"0 6 * * * Europe/Berlin","body":"report"}`, 200, `{` + daily + `,"paused":true}`},
		{"POST", cron + "/daily/run", "", 200, `{"id":1}`},
		{"GET", cron + "/daily", "", 200, `{` + daily + `,"paused":true,"last":"[^"]+","last_id":1,"runs":\[{"at":"[^"]+","id":1,"state":"ready"}\]}`},
		{"POST", cron + "/daily/resume", "", 200, `{` + daily + `,"paused":false,"next":"` + day + `","last":"[^"]+","last_id":1,"runs":\[{"at":"[^"]+","id":1,"state":"ready"}\]` + coming},
		{"DELETE", cron + "/a%2Fb", "", 200, `{}`},
		{"GET", cron + "/a%2Fb", "", 404, `{"error":"there is no recurring job \\"a/b\\""}`},

		{"DELETE", cron + "/none", "", 404, `{"error":"there is no recurring job \\"none\\""}`},
		{"POST", cron + "/none/run", "", 404, `{"error":"there is no recurring job \\"none\\""}`},
		{"POST", cron + "/daily/stop", "", 404, `{"error":"no such endpoint.*"}`},
		{"PUT", cron + "/daily", `{"queue":"mail","line":"0 6 * * *`, 400, `{"error":"invalid body: unexpected EOF"}`},
		{"PUT", cron + "/daily", `{"queue":"mail","lines":"0 6 * * *"}`, 400, `{"error":"invalid body: json: unknown field \\"lines\\""}`},
		{"PUT", cron + "/daily", `{"queue":"mail","line":"0 25 * * *", "body": ""}`, 400, `{"error":"invalid recurring job: .*"}`},
		{"PUT", cron + "/daily", `{"name":"weekly","queue":"mail","queue_escaped":"mail","line":"@weekly"}`, 400, `{"error":"the name in the body does not match the name in the URL"}`},
		{"PUT", cron + "/daily", `{"queue":"mail","line":"@weekly","missed":"never"}`, 400, `{"error":"missed must be once or skip"}`},
		{"PUT", cron + "/daily", `{"queue":"mail","line":"@weekly","ttl_ms":9223372036854775807}`, 400, `{"error":"ttl_ms must be 0 to 100 years"}`},
		{"POST", cron, "", 405, `{"error":"method not allowed; allowed: GET, HEAD"}`},
		{"PUT", cron + "/daily/run", "", 405, `{"error":"method not allowed; allowed: POST"}`},
		{"GET", cron + "?limit=0", "", 400, `{"error":"limit must be 1 to 1000"}`},
		{"GET", "/api/v1/cronies", "", 404, `{"error":"no such endpoint.*"}`},
	})
	wantQueue(t, st, "mail", 1)
}

// largestWrite is a client that only looks at how much it gets at once.
type largestWrite struct {
	http.ResponseWriter
	bytes int
}

func (l *largestWrite) Write(b []byte) (int, error) {
	l.bytes = max(l.bytes, len(b))
	return len(b), nil
}

// A page of large jobs is written one after the other: the server does not hold them all for a client that reads slowly.
func TestCronPageIsNotHeld(t *testing.T) {
	st := openStore(t)
	s := &admin.Server{}
	s.Attach(st)
	body := make([]byte, 64<<10) // each byte takes six in JSON
	for _, name := range []string{"a", "b", "c", "d"} {
		if err := st.SetRecurringJob(storage.RecurringJob{Name: name, Queue: "q", Line: "@yearly", Body: body}); err != nil {
			t.Fatal(err)
		}
	}
	w := &largestWrite{ResponseWriter: httptest.NewRecorder()}
	r := httptest.NewRequest("GET", "http://localhost/api/v1/cron", nil)
	r.RemoteAddr = "127.0.0.1:9"
	s.Handler().ServeHTTP(w, r)
	if w.bytes < 6*len(body) || w.bytes > 7*len(body) {
		t.Errorf("the largest write has %d bytes, want one job", w.bytes)
	}
}

func wantQueue(t *testing.T, st *storage.Store, name string, items int64) {
	t.Helper()
	if q, _ := st.Queue([]byte(name)); q.Items != items {
		t.Errorf("queue %s has %d messages, want %d", name, q.Items, items)
	}
}
