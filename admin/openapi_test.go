package admin_test

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"qserver/admin"
	"qserver/admin/api"
	"qserver/admin/routes"
	"qserver/e2e/support/openapi"
	"qserver/internal/apitypes"
	"qserver/storage"
	"qserver/storage/queue"
)

// TestDescription plays a story that uses every address, and holds each answer against openapi.yaml: nothing is answered that is not described, and
// nothing is described that no answer has.
func TestDescription(t *testing.T) {
	st := openStore(t)
	s := &admin.Server{DataDir: t.TempDir(), Metrics: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.Header().Set("Content-Type", "text/plain") })}
	s.Clients = func() []api.Connection {
		return []api.Connection{{Address: "10.0.4.21:999", User: "mailer", Since: time.Now()}, {Address: "10.0.4.22:999"}}
	}
	d := openapi.Read(t, api.Description)
	server := httptest.NewServer(s.Handler())
	t.Cleanup(server.Close)
	t.Cleanup(func() { s.Close() }) // ends the stream of events

	// ask sends a request with a body of JSON, and returns the answer's.
	ask := func(want int, request, body string) (answer map[string]any) {
		t.Helper()
		method, target, _ := strings.Cut(request, " ")
		r, err := http.NewRequest(method, server.URL+target, strings.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}
		got, err := server.Client().Do(r)
		if err != nil {
			t.Fatal(err)
		}
		defer got.Body.Close()
		text := []byte{}
		if got.Header.Get("Content-Type") != "text/event-stream" {
			if text, err = io.ReadAll(got.Body); err != nil {
				t.Fatal(err)
			}
		}
		if got.StatusCode != want {
			t.Errorf("%s %s: %d %s, want %d", request, body, got.StatusCode, text, want)
		}
		d.Check(method, target, got.StatusCode, got.Header.Get("Content-Type"), text)
		json.Unmarshal(text, &answer)
		return answer
	}
	const q = " /api/v1/queues/mail"

	ask(503, "GET /readyz", "")
	ask(200, "GET /api/v1/status", "")
	s.Attach(st)
	for _, path := range []string{"/healthz", "/readyz", "/metrics", "/api/v1/openapi.yaml", "/api/v1/me", "/api/v1/status"} {
		ask(200, "GET "+path, "")
	}
	// Messages in every state: 1 to 4 are reserved by workers, and 3 and 4 die; 5 and 6 stay ready, 7 is delayed.
	for range 6 {
		ask(200, "POST"+q+"/messages", `{"body": "hello", "flags": 4, "priority": 7, "ttl": "1h", "lease": "30s", "trace": "r7"}`)
	}
	ask(200, "POST"+q+"/messages", `{"body_base64": "/wA=", "delay": "1h", "dedup": "x"}`)
	worker := st.NewSession()
	worker.SetClient(storage.Client{Address: "10.0.4.21:999", User: "mailer", Name: "web-1"})
	worker.SetSlots(10)
	reserve := func() {
		t.Helper()
		if _, ok, err := worker.Reserve([]byte("mail"), storage.ReserveOptions{Lease: time.Minute}); err != nil || !ok {
			t.Fatalf("Reserve: %v, %v", ok, err)
		}
	}
	for range 4 {
		reserve()
	}
	for range 2 {
		if err := worker.End([]byte("mail"), storage.Pick{}, queue.Report{Cause: queue.CauseFailed, Error: []byte("SMTP 421"), Retry: queue.RetryNever}); err != nil {
			t.Fatal(err)
		}
	}
	if err := worker.Commit(); err != nil {
		t.Fatal(err)
	}
	leaver := st.NewSession()
	leaver.SetClient(storage.Client{Address: "10.0.4.22:999", User: "mailer", Name: "web-1"})
	if _, ok, err := leaver.Reserve([]byte("mail"), storage.ReserveOptions{}); err != nil || !ok {
		t.Fatalf("Reserve: %v, %v", ok, err)
	}
	for _, s := range []*storage.Session{worker, leaver} {
		ask(200, "POST /api/v1/queues/%FF/messages", `{"body": "a queue whose name is no text"}`)
		if _, ok, err := s.Reserve([]byte("\xff"), storage.ReserveOptions{}); err != nil || !ok {
			t.Fatalf("Reserve: %v, %v", ok, err)
		}
	}
	leaver.Close()

	taken := ask(200, "POST"+q+"/take", `{"count": 1, "lease": "10s"}`)["messages"].([]any)[0].(map[string]any)
	receipt, _ := json.Marshal(taken["receipt"])
	ask(400, "POST"+q+"/requeue", `{"receipts": [`+string(receipt)+`], "delay": "soon"}`)
	requeued := ask(200, "POST"+q+"/requeue", `{"receipts": [`+string(receipt)+`, `+string(receipt)+`]}`)["requeued"]
	again := ask(200, "POST"+q+"/take", `{"count": 1, "lease": "10s"}`)["messages"].([]any)[0].(map[string]any)
	if n, _ := json.Marshal(requeued); string(n) != "1" || again["id"] != taken["id"] || again["deliveries"] != taken["deliveries"] {
		t.Errorf("requeued %v of %v, then took %v", requeued, taken, again)
	}
	receipt, _ = json.Marshal(again["receipt"])
	ask(400, "POST"+q+"/fail", `{"receipts": [`+string(receipt)+`], "position": "front"}`)
	ask(400, "POST"+q+"/fail", `{"receipts": [`+string(receipt)+`], "ack": true, "delay": "1s"}`)
	ask(200, "POST"+q+"/fail", `{"receipts": [1], "error": "stale", "position": "back"}`)
	ask(200, "POST"+q+"/ack", `{"receipts": [`+string(receipt)+`]}`)
	for _, state := range []string{"ready", "delayed", "reserved", "dead"} {
		page := ask(200, "GET"+q+"/messages?state="+state, "")["messages"].([]any)
		if len(page) == 0 {
			t.Errorf("no message is %s", state)
			continue
		}
		id, _ := json.Marshal(page[0].(map[string]any)["id"])
		ask(200, "GET"+q+"/messages/"+string(id), "")
		ask(200, "GET"+q+"/messages/"+string(id)+"/body", "")
	}
	ask(200, "GET"+q+"/messages?state=dead&limit=1", "")
	if n := ask(200, "GET"+q+"/count?state=dead&filter=421&select=true&preview=true", "")["count"]; n != 2.0 {
		t.Errorf("%v dead messages have the text 421, want 2", n)
	}
	ask(404, "GET"+q+"/messages/999", "")
	for _, body := range []string{jobSample(t, "laravel-job")[:900], jobSample(t, "laravel-encrypted")} {
		ask(200, "POST /api/v1/queues/jobs/messages", enqueueJSON(body))
	}
	ask(200, "GET /api/v1/queues/jobs/messages", "")
	ask(200, "GET"+q+"/errors?limit=1", "")
	ask(200, "GET /api/v1/errors", "")

	ask(200, "GET"+q, "")
	ask(200, "GET"+q+"/settings", "")
	ask(200, "PATCH"+q+"/settings", `{"max_deliveries": 3, "backoff": "double:10s..1h"}`)
	ask(200, "PATCH"+q+"/settings", `{"rate": "100/min"}`)
	ask(200, "PATCH"+q+"/settings", `{"rate": null}`)
	ask(400, "PATCH"+q+"/settings", `{"max_deliverys": 3}`)
	ask(200, "POST"+q+"/pause", `{"what": "enqueue", "reason": "deploy", "by": "ann", "until": "30m"}`)
	ask(200, "GET /api/v1/settings?limit=1", "")
	ask(200, "GET"+q, "")
	ask(200, "POST"+q+"/resume", "")
	ask(200, "GET /api/v1/patterns/m*/settings", "")
	ask(200, "PATCH /api/v1/patterns/m*/settings", `{"lease": "1m"}`)
	ask(200, "POST /api/v1/patterns/m*/pause", `{"reason": "month end"}`)
	if p, _ := ask(200, "GET"+q, "")["paused"].(map[string]any); p["pattern"] != "m*" || p["reason"] != "month end" {
		t.Errorf("a queue that is paused by m* has the pause %v", p)
	}
	ask(200, "POST /api/v1/patterns/m*/resume", "")
	ask(200, "POST /api/v1/patterns/x*/pause", "")
	ask(200, "GET /api/v1/settings?limit=1", "")
	ask(200, "POST /api/v1/patterns/x*/resume", "")

	ask(200, "GET"+q+"/history", "")
	ask(200, "GET"+q+"/times", "")
	ask(200, "POST /api/v1/queues/sms/messages", `{"body": "a retry"}`)
	worker.Reserve([]byte("sms"), storage.ReserveOptions{})
	if err := worker.Release([]byte("sms"), storage.Pick{}, time.Hour); err != nil || worker.Commit() != nil {
		t.Fatal("the retry was not stored: ", err)
	}
	ask(200, "GET /api/v1/queues/sms", "")
	ask(200, "GET"+q+"/retries", "")
	uncounted := httptest.NewRecorder()
	api.New(api.Options{Store: uncountedRetries{st}}).ServeHTTP(uncounted, httptest.NewRequest("GET", "/api/v1/queues/mail/retries", nil))
	d.Check("GET", "/api/v1/queues/mail/retries", uncounted.Code, "application/json", uncounted.Body.Bytes())
	if !strings.Contains(uncounted.Body.String(), `"partial":true`) {
		t.Errorf("uncounted retries are not marked as partial: %s", uncounted.Body)
	}
	ask(200, "POST /api/v1/queues/sms/messages", `{"body": "no retry", "delay": "1h"}`)
	uncounted = httptest.NewRecorder()
	api.New(api.Options{Store: uncountedRetries{st}}).ServeHTTP(uncounted, httptest.NewRequest("GET", "/api/v1/queues/sms", nil))
	d.Check("GET", "/api/v1/queues/sms", uncounted.Code, "application/json", uncounted.Body.Bytes())
	if !strings.Contains(uncounted.Body.String(), `"retrying_partial":true`) {
		t.Errorf("a queue with uncounted retries: got %s, want retrying_partial", uncounted.Body)
	}
	for _, end := range []func(name []byte) error{
		func(name []byte) error { return worker.AckSkipped(name, storage.Pick{}, nil) },
		func(name []byte) error { return worker.AckFailed(name, storage.Pick{}, []byte("boom")) },
		func(name []byte) error {
			return worker.End(name, storage.Pick{}, queue.Report{Cause: queue.CauseFailed, Retry: queue.RetryNever})
		},
		func(name []byte) error { return worker.Release(name, storage.Pick{}, time.Hour) },
	} {
		for _, class := range []string{"A", "B"} {
			ask(200, "POST /api/v1/queues/rails/messages", enqueueJSON(`{"job_class":"`+class+`","job_id":"1","arguments":[]}`))
			worker.Reserve([]byte("rails"), storage.ReserveOptions{})
			if err := end([]byte("rails")); err != nil || worker.Commit() != nil {
				t.Fatal("the failure was not stored: ", err)
			}
		}
	}
	for _, list := range []string{"retries", "errors", "failures?limit=1", "queues/rails/failures"} {
		ask(200, "GET /api/v1/"+list, "")
	}
	ask(200, "PATCH /api/v1/queues/hooks/settings", `{"group_rate": 0.0001}`)
	for _, key := range []string{"paid", "sent"} {
		ask(200, "POST /api/v1/queues/hooks/messages", `{"body": "", "group": "order7", "group_limit": "ordered", "key": "`+key+`"}`)
	}
	receipt, _ = json.Marshal(ask(200, "POST /api/v1/queues/hooks/take", "")["messages"].([]any)[0].(map[string]any)["receipt"])
	ask(200, "POST /api/v1/queues/hooks/fail", `{"receipts": [`+string(receipt)+`], "error": "HTTP 503", "delay": "1h"}`)
	for _, path := range []string{"", "/groups", "/messages?group=order7", "/keys?key=paid"} {
		ask(200, "GET /api/v1/queues/hooks"+path, "")
	}
	paid := ask(200, "GET /api/v1/queues/hooks/keys?key=paid", "")["id"]
	ask(200, fmt.Sprint("GET /api/v1/queues/hooks/messages/", paid), "")
	ask(409, "POST /api/v1/queues/hooks/messages", fmt.Sprintf(`{"body": "", "key": "paid", "replaces": "%v-0"}`, paid))
	ask(400, "DELETE /api/v1/queues/hooks/keys?key=paid&running=maybe", "")
	ask(400, "DELETE /api/v1/queues/hooks/keys?key=paid", `{"running": true}`)
	ask(404, fmt.Sprint("DELETE /api/v1/queues/hooks/running/", paid), "")
	ask(200, "DELETE /api/v1/queues/hooks/keys?key=paid&running=true", "")
	ask(200, "POST /api/v1/queues/hooks/messages", `{"body": "without a group"}`)
	sent := ask(200, "POST /api/v1/queues/hooks/take", "")["messages"].([]any)[0].(map[string]any)["id"]
	ask(200, fmt.Sprint("DELETE /api/v1/queues/hooks/running/", sent), "")
	ask(200, "POST /api/v1/queues/hooks/import-check", `{"id": 1, "enqueued_ms": 1, "priority": 1, "crc32": 1, "dedup": "d"}`)
	ask(200, "POST /api/v1/queues/hooks/messages",
		`{"body": "x", "imported": {"due_ms": 1, "expires_ms": 1, "trace_base64": "eA==", "audit": "from a backup"}}`)
	ask(200, "POST /api/v1/marks", `{"text": "shop 2026.51.3"}`)
	ask(200, "GET /api/v1/marks", "")
	for range 2 {
		ask(200, "POST /api/v1/queues/rails/messages", enqueueJSON(`{"job_class":"A","job_id":"1","arguments":[]}`))
		worker.Reserve([]byte("rails"), storage.ReserveOptions{})
	}
	for _, path := range []string{"classes?limit=1", "queues/rails/classes?class=A", "queues/rails/backlog?state=dead", "search?class=A&search=1&ignore_case=true",
		"queues/rails/count?state=dead&classes=true&class=A&search=1&ignore_case=true&preview=true", "job-log"} {
		ask(200, "GET /api/v1/"+path, "")
	}
	ask(200, "GET /api/v1/history?range=day", "")
	paused := st.NewSession()
	paused.SetClient(storage.Client{Address: "10.0.4.23:999", User: "mailer", Name: "web-2"})
	for _, queue := range []string{"mail", "sms", "jobs", "rails", "hooks", "\xff"} { // more than the summary lists
		paused.SetStoreWait([]byte(queue), "database")
	}
	ask(200, "GET"+q, "")
	ask(200, "GET /api/v1/workers", "")
	ask(200, "GET /api/v1/connections?limit=1", "")
	ask(200, "GET /api/v1/summary", "")

	ask(409, "POST"+q+"/actions", `{"do": "redrive", "expect": 5}`)
	action := ask(202, "POST"+q+"/actions", `{"do": "redrive", "filter": {"error": "SMTP ‹n›"}, "expect": 2}`)
	ask(200, "GET /api/v1/actions/"+action["id"].(string), "")
	ask(200, "DELETE /api/v1/actions/"+action["id"].(string), "")
	ask(200, "GET /api/v1/actions", "")
	ask(202, "POST"+q+"/actions", `{"do": "purge"}`)

	const imports = " /api/v1/queues/imports"
	for _, body := range []string{`{"body": "", "callback": "a", "idle": "1h"}`, `{"body": "", "callback": "b"}`, `{"body": "", "join": "imports:a"}`} {
		ask(200, "POST"+imports+"/messages", body)
	}
	ask(200, "GET /api/v1/batches?limit=1&callbacks=true", "")
	for _, path := range []string{"/batches", "/batches/a", "/messages?batch=imports:a", "/count?batch=imports:a"} {
		ask(200, "GET"+imports+path, "")
	}
	ask(200, "POST"+imports+"/take", `{"lease": "1h"}`)
	ask(200, "POST"+imports+"/batches/a/abort", "")
	ask(200, "DELETE"+imports+"/batches/a", "")
	ask(200, "POST"+imports+"/batches/b/close", "")
	ask(200, "POST"+imports+"/take", `{"lease": "1h", "wait": "30s"}`) // the callback
	ask(200, "GET"+imports+"/messages?state=reserved", "")
	ask(200, "POST"+imports+"/messages", `{"body": "", "callback": "c"}`)
	ask(200, "POST"+imports+"/pause", `{"what": "enqueue"}`) // keeps the batch unfinished
	ask(200, "POST"+imports+"/batches/c/cancel", "")
	ask(200, "GET"+imports+"/batches/c", "")
	ask(200, "POST"+imports+"/resume", "")

	ask(200, "PUT /api/v1/cron/daily", `{"queue": "reports", "line": "0 6 * * *", "body": "x", "ttl_ms": 1000}`)
	ask(200, "POST /api/v1/cron/daily/run", "")
	ask(200, "GET /api/v1/cron/daily", "")
	ask(200, "PUT /api/v1/cron/weekly", `{"queue": "reports", "line": "@weekly", "body_base64": "/wA="}`)
	ask(200, "POST /api/v1/cron/daily/pause", "")
	ask(200, "POST /api/v1/cron/daily/resume", "")
	ask(200, "GET /api/v1/cron?limit=1", "")
	ask(200, "DELETE /api/v1/cron/daily", "")

	ask(200, "GET /api/v1/queues?limit=1", "")
	ask(200, "GET /api/v1/audit?limit=1", "")
	s.Record(apitypes.Change{Do: "change members", Action: "add", Result: "ok"})
	ask(200, "GET /api/v1/audit?filter=members", "")
	ask(200, "GET /api/v1/events", "")
	ask(200, "POST /api/v1/backup", "")
	ask(200, "POST /api/v1/backup/confirm", "")

	now := time.Now()
	logged, _ := json.Marshal(apitypes.JobHistory{Next: "x", Partial: true, Ignored: []string{"from"},
		Jobs: []apitypes.LoggedJob{{Attempts: []apitypes.Attempt{{QueueEscaped: "%FF", JobID: "1", Class: "A", Outcome: apitypes.OutcomeDead,
			Error: "boom", Worker: "web-1", Trace: "r7", Arguments: "7", Truncated: true, Node: "a"}}}},
		Coverage: []apitypes.Coverage{{Node: "a", Error: "timeout", From: now, To: now, Begins: now, Gaps: []apitypes.Gap{{Reason: apitypes.GapDropped, Entries: 1}}}}})
	d.Check("GET", "/api/v1/job-log", 200, "application/json", logged) // only a cluster with faults has all of these fields

	for _, route := range routes.Table {
		if route.Handler == routes.API && !route.Fallback() && d.Path(route.Path) != route.Path {
			t.Errorf("%s %s is not in the description", route.Methods[0], route.Path)
		}
	}
	for _, operation := range d.Unanswered() {
		if _, path, _ := strings.Cut(operation, " "); !slices.ContainsFunc(parts, func(p string) bool { return strings.HasPrefix(path, p) }) {
			t.Errorf("%s has not answered, or this test does not ask for it", operation)
		}
	}
	for _, property := range d.Unseen() {
		if !slices.ContainsFunc(elsewhere, func(p string) bool { return strings.HasPrefix(property, p) }) {
			t.Errorf("no answer has %s", property)
		}
	}
}

// parts are addresses of other parts of the program, whose tests hold them against the description.
var parts = []string{"/api/v1/replication", "/api/v1/promote", "/api/v1/follow", "/api/v1/cluster", "/api/v1/logins"}

// elsewhere are properties that other tests show, or that only requests have.
var elsewhere = []string{"schemas/Summary/master", "schemas/Queue/expired_early_total", "schemas/Schedule/legacy_days", "schemas/Status/format_held_by",
	"schemas/Logins/", "schemas/Batch/refusal", "schemas/Batch/stopping", "schemas/BatchResult/canceled", "schemas/Queue/handled_failures",
	"schemas/Health/advice", "schemas/Queue/problem_text", "schemas/Class/other", "schemas/Class/failing_since_ms",
	"schemas/ErrorGroup/classes_partial", "schemas/RetryGroup/classes_partial", "schemas/Count/classes_partial", "schemas/Backlog/classes_partial",
	"schemas/Queue/problem_job", "schemas/Queue/problem_attempts", "schemas/Queue/problem_advice", "schemas/Queue/problem_command", "schemas/Status/warnings",
	"schemas/RetryGroup/partial", "schemas/MessageGroup/partial", "schemas/Queue/handled_per_s", "schemas/Action/unread", "schemas/CountProgress/",
	"schemas/NewMessage/", "schemas/NewAction/", "schemas/Take/", "schemas/Ack/", "schemas/Requeue/", "schemas/Fail/", "schemas/Problem/", "schemas/Error/ids",
	"schemas/Error/permission", "schemas/ImportCheck/", "schemas/ImportChecked/inherited",
	"schemas/Replication/", "schemas/Role/", "schemas/Cluster/", "schemas/Mark/by", "schemas/Mark/kind", "schemas/Mark/server", "schemas/Queue/hour", "schemas/Action/error", "schemas/Workers/need/items/paused",
}

// uncountedRetries is a store that has not counted its retries yet, as after a start.
type uncountedRetries struct{ *storage.Store }

func (uncountedRetries) RetryGroups([]byte) ([]storage.RetryGroup, bool) { return nil, false }
func (uncountedRetries) TracksAllRetries([]byte) bool                    { return false }
