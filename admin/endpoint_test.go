package admin_test

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"reflect"
	"regexp"
	"strings"
	"testing"
	"time"

	"qserver/admin"
	"qserver/storage"
	"qserver/storage/settings"
)

// request is a request and the answer that it must get.
type request struct {
	method, path, body string
	code               int
	want               string // a regular expression
}

// talk sends requests from this machine, one after the other.
func talk(t *testing.T, s *admin.Server, requests []request) {
	t.Helper()
	server := httptest.NewServer(s.Handler())
	defer server.Close()
	for _, e := range requests {
		r, err := http.NewRequest(e.method, server.URL+e.path, strings.NewReader(e.body))
		if err != nil {
			t.Fatal(err)
		}
		answer, err := server.Client().Do(r)
		if err != nil {
			t.Fatal(err)
		}
		got, err := io.ReadAll(answer.Body)
		answer.Body.Close()
		if err != nil {
			t.Fatal(err)
		}
		if answer.StatusCode != e.code || !regexp.MustCompile(`^`+e.want+`\n$`).MatchString(withoutCode(t, string(got))) {
			t.Errorf("%s %s %s: %d %s\nwant %d %s", e.method, e.path, e.body, answer.StatusCode, got, e.code, e.want)
		}
	}
}

func openStore(t *testing.T) *storage.Store {
	t.Helper()
	st, err := storage.Open(filepath.Join(t.TempDir(), "data"), storage.Options{MinFreeDisk: 1, SegmentBytes: 1 << 20})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { st.Close() })
	return st
}

func TestSettings(t *testing.T) {
	st := openStore(t)
	s := &admin.Server{}
	s.Attach(st)
	const mail = "/api/v1/queues/mail/settings"
	none := `{"backoff":{"value":"double:5s..1h","from":"default"},.*"max_deliveries":{"value":"none","from":"default"},.*"priority":{"value":1024,"from":"default"},.*`
	talk(t, s, []request{
		{"GET", mail, "", 200, none},
		{"GET", "/api/v1/settings", "", 200, `{"settings":\[\]}`},

		{"PATCH", mail, `{"max_deliveries": 3, "backoff": "double:10s..1h", "rate": 0.5}`, 200,
			`{"backoff":{"value":"double:10s..1h","from":"queue"},.*"max_deliveries":{"value":3,"from":"queue"},.*"rate":{"value":0.5,"from":"queue"},.*`},
		{"PATCH", "/api/v1/patterns/ma*/settings", `{"max_deliveries": "9", "lease": "90s"}`, 200,
			`{.*"lease":{"value":"1m30s","from":"pattern ma\*"},"max_bytes":.*"max_deliveries":{"value":9,"from":"pattern ma\*"},.*`},
		{"GET", mail, "", 200, `{.*"lease":{"value":"1m30s","from":"pattern ma\*"},.*"max_deliveries":{"value":3,"from":"queue"},.*`},
		{"PATCH", mail, `{"max_deliveries": null, "rate": null}`, 200, `{"backoff":{"value":"double:10s..1h","from":"queue"},.*"max_deliveries":{"value":9,"from":"pattern ma\*"},.*`},
		{"PATCH", "/api/v1/queues/a%2Fb/settings", `{"max_bytes": "1MiB"}`, 200, `{.*"max_bytes":{"value":"1MiB","from":"queue"},.*`},
		{"GET", "/api/v1/settings?limit=1", "", 200,
			`{"settings":\[{"name":"a/b","name_escaped":"a%2Fb","pattern":false,"settings":{"max_bytes":"1MiB"}}\],"next":"/api/v1/settings\?after=a%252Fb\\u0026limit=1"}`},
		{"GET", "/api/v1/settings?after=a%252Fb&limit=2", "", 200,
			`{"settings":\[{"name":"ma\*","name_escaped":"ma%2A","pattern":true,"settings":{"lease":"1m30s","max_deliveries":9}},` +
				`{"name":"mail","name_escaped":"mail","pattern":false,"settings":{"backoff":"double:10s..1h"}}\]}`},

		// What is wrong changes nothing.
		{"PATCH", mail, `{"backoff": null, "max_deliveries": -1}`, 400, `{"error":"max_deliveries=-1: expected a number from 1 to 4294967295, or none"}`},
		{"PATCH", mail, `{"backoff": null, "max_deliverys": 1}`, 400, `{"error":"there is no setting \\"max_deliverys\\"; .*"}`},
		{"PATCH", mail, `{"backoff": true}`, 400, `{"error":"the value of a setting must be a string, a number or null, not true"}`},
		{"PATCH", mail, `{"backoff": null} {}`, 400, `{"error":"invalid body: unexpected data after the JSON value"}`},
		{"PATCH", mail, `{"backoff": null`, 400, `{"error":"invalid body: unexpected EOF"}`},
		{"PATCH", mail, ``, 400, `{"error":"invalid body: it is empty"}`},
		{"PATCH", mail, `[]`, 400, `{"error":"invalid body: .*"}`},
		{"PATCH", "/api/v1/queues/a%20b/settings", `{"rate": 1}`, 400, `{"error":"a name must have .*"}`},
		{"PATCH", "/api/v1/queues//settings", `{"rate": 1}`, 400, `{"error":"a name must have .*"}`},
		{"PUT", mail, `{}`, 405, `{"error":"method not allowed; allowed: GET, HEAD, PATCH"}`},
		{"GET", "/api/v1/patterns/mail/settings", "", 404, `{"error":"no such endpoint.*"}`},
		{"GET", "/api/v1/patterns/m*/errors", "", 404, `{"error":"no such endpoint.*"}`},
		{"GET", mail, "", 200, `{"backoff":{"value":"double:10s..1h","from":"queue"},.*"max_deliveries":{"value":9,"from":"pattern ma\*"},.*`},
	})
}

// A pause that is over is not shown any more.
func TestPauseEnds(t *testing.T) {
	st := openStore(t)
	over := settings.Pause{Reserve: true, Since: 1, Until: 2}
	if err := st.ChangeSettings(settings.ParseScope("ma*"), func(v *settings.Values) error {
		v.Has, v.Pause = v.Has|settings.HasPause, over
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	s := &admin.Server{}
	s.Attach(st)
	talk(t, s, []request{{"GET", "/api/v1/settings", "", 200, `{"settings":\[\]}`}})
}

func TestPause(t *testing.T) {
	st := openStore(t)
	s := &admin.Server{}
	s.Attach(st)
	const (
		mail  = "/api/v1/queues/mail"
		now   = `"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d[0-9.]*Z"`
		queue = `{"name":"mail",.*"died_total":0`
	)
	talk(t, s, []request{
		{"POST", mail + "/resume", "", 404, `{"error":"there is no queue \\"mail\\""}`},
		{"POST", mail + "/pause", `{"reason": "deploy 7", "by": "ann"}`, 200,
			queue + `,"paused":{"what":"reserve","reason":"deploy 7","by":"ann","since":` + now + `}}`},
		{"GET", mail, "", 200, queue + `,"paused":{"what":"reserve","reason":"deploy 7","by":"ann","since":` + now + `}}`},
		{"POST", mail + "/pause", `{"what": "both", "until": "30m"}`, 200, queue + `,"paused":{"what":"both","since":` + now + `,"until":` + now + `},"problem":"paused","problem_since_ms":\d+}`},
		{"POST", mail + "/pause", `{"what": "enqueue", "until": "2100-01-02T03:04:05+01:00"}`, 200,
			queue + `,"paused":{"what":"enqueue","since":` + now + `,"until":"2100-01-02T02:04:05Z"},"problem":"paused","problem_since_ms":\d+}`},
		{"POST", mail + "/resume", "", 200, queue + `}`},
		{"POST", mail + "/resume", "", 200, queue + `}`},

		{"POST", "/api/v1/patterns/ma*/pause", `{}`, 200, `{"name":"ma\*","paused":{"what":"reserve","since":` + now + `}}`},
		{"GET", mail, "", 200, queue + `,"paused":{"what":"reserve","since":` + now + `,"pattern":"ma\*"}}`},
		{"POST", mail + "/pause", "", 200, queue + `,"paused":{"what":"reserve","since":` + now + `}}`}, // its own comes first
		{"GET", "/api/v1/audit?limit=1&filter=mail", "", 200, `{"audit":\[{.*"do":"pause","queue":"mail",.*`},
		{"POST", "/api/v1/patterns/ma*/resume", "", 200, `{"name":"ma\*","paused":null}`},
		{"GET", "/api/v1/audit?limit=1&filter=mail", "", 200, `{"audit":\[{.*"do":"resume","queue":"ma\*",.*`},
		{"GET", "/api/v1/audit?limit=1&filter=mob", "", 200, `{"audit":\[\]}`},
		{"POST", mail + "/resume", "", 200, queue + `}`},
		{"POST", "/api/v1/patterns/ma*/pause", `{}`, 200, `{"name":"ma\*","paused":{"what":"reserve","since":` + now + `}}`},
		{"GET", "/api/v1/settings", "", 200, `{"settings":\[{"name":"ma\*",.*"settings":{},"paused":{"what":"reserve","since":` + now + `}}\]}`},
		{"POST", mail + "/resume", "", 409, `{"error":"mail is paused by the pattern ma\*: resume the pattern instead"}`},
		{"POST", "/api/v1/patterns/mai*/resume", "", 409, `{"error":"mai\* is paused by the pattern ma\*: resume the pattern instead"}`},
		{"POST", "/api/v1/patterns/ma*/resume", "", 200, `{"name":"ma\*","paused":null}`},

		{"POST", mail + "/pause", `{"what": "all"}`, 400, `{"error":"what is \\"all\\"; it can be reserve, enqueue or both"}`},
		{"POST", mail + "/pause", `{"until": "2001-01-02T03:04:05Z"}`, 400, `{"error":"until is \\"2001.*"}`},
		{"POST", mail + "/pause", `{"until": "-5m"}`, 400, `{"error":"until is \\"-5m\\"; .*"}`},
		{"POST", mail + "/pause", `{"until": "9999-12-31T23:59:59-01:00"}`, 400, `{"error":"until is \\"9999.*"}`}, // is in the year 10000
		{"POST", mail + "/pause", `{"until": "soon"}`, 400, `{"error":"until is \\"soon\\"; .*"}`},
		{"POST", mail + "/pause", `{"reason": "` + strings.Repeat("x", 201) + `"}`, 400, `{"error":"the reason and the author of a pause .*"}`},
		{"POST", mail + "/pause", `{"why": "deploy"}`, 400, `{"error":"invalid body: json: unknown field \\"why\\""}`},
		{"GET", mail + "/pause", "", 405, `{"error":"method not allowed; allowed: POST"}`},
		{"GET", mail, "", 200, queue + `}`},
	})
}

// deadStore has dead letters in queue mail. It remembers the last run that was asked for.
type deadStore struct {
	*fakeStore
	groups []storage.ErrorGroup
	asked  storage.ActionRequest
	err    error
	run    storage.Action
}

func (d *deadStore) ErrorGroups(_ []byte, each func(storage.ErrorGroup)) error {
	for _, g := range d.groups {
		each(g)
	}
	return d.err
}

func (d *deadStore) StartAction(_ context.Context, r storage.ActionRequest) (storage.Action, error) {
	d.asked, d.run = r, storage.Action{ID: "a1", ActionRequest: r, Left: 312}
	return d.run, d.err
}

func (d *deadStore) ActionByID(id string) (storage.Action, bool) { return d.run, id == d.run.ID }

func (d *deadStore) Actions() []storage.Action { return []storage.Action{d.run} }

func (d *deadStore) CancelAction(id string) error {
	if id != d.run.ID {
		return storage.ErrNotFound
	}
	d.run.Ended, d.run.Error = true, "stopped"
	return nil
}

func TestErrors(t *testing.T) {
	at := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	st := &deadStore{fakeStore: newStore(), groups: []storage.ErrorGroup{
		{Queue: "mail", Text: "other errors", ErrorClass: 0, Count: 3, First: at, Last: at, Sample: 9},
		{Queue: "mail", Text: "SMTP ‹n›", ErrorClass: 7, Count: 187, First: at, Last: at.Add(time.Hour), Sample: 5},
		{Queue: "mail", Text: "no \xff", ErrorClass: 5, Count: 3, First: at, Last: at, Sample: 6},
	}}
	s := &admin.Server{}
	s.Attach(st)
	const (
		smtp  = `{"queue":"mail","queue_escaped":"mail","error":"SMTP ‹n›","count":187,"first":"2026-01-02T03:04:05Z","last":"2026-01-02T04:04:05Z","sample":5,"classes_partial":true}`
		other = `{"queue":"mail","queue_escaped":"mail","error":"other errors","count":3,"first":"2026-01-02T03:04:05Z","last":"2026-01-02T03:04:05Z","sample":9,"classes_partial":true}`
		odd   = `{"queue":"mail","queue_escaped":"mail","error":"no �","count":3,"first":"2026-01-02T03:04:05Z","last":"2026-01-02T03:04:05Z","sample":6,"classes_partial":true}`
	)
	talk(t, s, []request{
		{"GET", "/api/v1/queues/mail/errors", "", 200, `{"errors":\[` + smtp + "," + other + "," + odd + `\]}`},
		{"GET", "/api/v1/errors", "", 200, `{"errors":\[` + smtp + "," + other + "," + odd + `\]}`},
		{"GET", "/api/v1/queues/mail/errors?filter=other", "", 200, `{"errors":\[` + other + `\]}`},
		{"GET", "/api/v1/queues/mail/errors?filter=none", "", 200, `{"errors":\[\]}`},
		{"GET", "/api/v1/queues/mail/errors?limit=2", "", 200,
			`{"errors":\[` + smtp + "," + other + `\],"next":"/api/v1/queues/mail/errors\?after=fffffffffffffffc.mail.0000000000000000\\u0026limit=2"}`},
		{"GET", "/api/v1/queues/mail/errors?limit=2&after=fffffffffffffffc.mail.0000000000000000", "", 200, `{"errors":\[` + odd + `\]}`},
		{"GET", "/api/v1/queues/mail/errors?limit=0", "", 400, `{"error":"limit must be 1 to 1000"}`},
		{"GET", "/api/v1/queues/none/errors", "", 404, `{"error":"there is no queue \\"none\\""}`},
	})
}

func (d *deadStore) Messages(_ context.Context, _ []byte, state storage.MessageState, f storage.MessageFilter, after string, limit int) (storage.MessagePage, error) {
	d.asked.State, d.asked.Filter = state, f
	at := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	if after != "" || limit != 1 {
		return storage.MessagePage{Messages: []storage.Message{{ID: 6, State: state, Size: 2, Body: []byte("\xff\x00")}}, Searched: 2}, d.err
	}
	return storage.MessagePage{Messages: []storage.Message{{ID: 5, State: state, Priority: 1024, Deliveries: 3, Enqueued: at, First: at, Last: at, Died: at,
		Trace: []byte("r7"), Error: []byte("SMTP 421"), Size: 70000, Body: []byte("hel\nlo")}}, Next: "20.5", Searched: 1}, d.err
}

func TestMessages(t *testing.T) {
	st := &deadStore{fakeStore: newStore(), groups: []storage.ErrorGroup{{Queue: "mail", Text: "SMTP ‹n›", ErrorClass: 7, Count: 187}}}
	s := &admin.Server{}
	s.Attach(st)
	const path = "/api/v1/queues/mail/messages?state=dead"
	talk(t, s, []request{
		{"GET", path + "&limit=1", "", 200, `{"messages":\[{"id":5,"state":"dead","priority":1024,"flags":0,"deliveries":3,"enqueued":"2026-01-02T03:04:05Z",` +
			`"first_delivery":"2026-01-02T03:04:05Z","last_delivery":"2026-01-02T03:04:05Z","trace":"r7","error":"SMTP 421","died":"2026-01-02T03:04:05Z",` +
			`"size":70000,"preview":"hel·lo","body":"hel\\nlo","body_base64":"aGVsCmxv"}\],"searched":1,` +
			`"next":"/api/v1/queues/mail/messages\?after=20.5\\u0026limit=1\\u0026state=dead"}`},
		{"GET", path + "&limit=1&after=20.5", "", 200, `{"messages":\[{"id":6,.*,"size":2,"preview":".·","body_base64":"/wA="}\],"searched":2}`},
		{"GET", path + "&id=5,x", "", 400, `{"error":"id must be a list of message IDs, such as 17,18"}`},
		{"GET", path + "&error=none", "", 404, `{"error":"no dead message in this queue has this error"}`},
		{"GET", "/api/v1/queues/mail/messages", "", 200, `{"messages":\[{"id":6,"state":"ready",.*`},
		{"GET", "/api/v1/queues/mail/messages?state=lost", "", 400, `{"error":"unknown state \\"lost\\"; use ready, delayed, reserved or dead"}`},
		{"GET", "/api/v1/queues/mail/messages?error=x", "", 400, `{"error":"error applies only to dead messages and retries: add state=dead or state=retrying"}`},
		{"GET", "/api/v1/queues/none/messages?state=dead", "", 404, `{"error":"there is no queue \\"none\\""}`},
	})
	for query, want := range map[string]storage.MessageFilter{
		"":                                {},
		"&id=5,6":                         {IDs: []uint64{5, 6}},
		"&filter=timeout":                 {Text: "timeout"},
		"&error=SMTP+%E2%80%B9n%E2%80%BA": {ErrorClass: 7, HasErrorClass: true},
		"&error=SMTP+99":                  {ErrorClass: 7, HasErrorClass: true, Error: "SMTP 99"}, // only those with this text
	} {
		talk(t, s, []request{{"GET", path + query, "", 200, ".*"}})
		if !reflect.DeepEqual(st.asked.Filter, want) {
			t.Errorf("%s asks for %+v, want %+v", query, st.asked.Filter, want)
		}
	}
}

// Many thousands of errors come page by page, the largest first, though a page never sees them all at once.
func TestErrorsByTheThousand(t *testing.T) {
	st := &deadStore{fakeStore: newStore()}
	for i := range 10_000 {
		st.groups = append(st.groups, storage.ErrorGroup{Queue: "mail", Text: "error", ErrorClass: uint64(i), Count: int64(1 + i*7919%10_000)})
	}
	s := &admin.Server{}
	s.Attach(st)
	want := int64(10_000)
	for next := "/api/v1/errors?limit=999"; next != ""; {
		w := httptest.NewRecorder()
		r := httptest.NewRequest("GET", "http://localhost"+next, nil)
		r.RemoteAddr = "127.0.0.1:9"
		s.Handler().ServeHTTP(w, r)
		var page struct {
			Errors []struct{ Count int64 }
			Next   string
		}
		if err := json.Unmarshal(w.Body.Bytes(), &page); err != nil {
			t.Fatal(err)
		}
		for _, g := range page.Errors {
			if g.Count != want {
				t.Fatalf("an error with %d messages, want %d", g.Count, want)
			}
			want--
		}
		next = page.Next
	}
	if want != 0 {
		t.Errorf("%d errors are missing", want)
	}
}

func TestActions(t *testing.T) {
	st := &deadStore{fakeStore: newStore(), groups: []storage.ErrorGroup{{Queue: "mail", Text: "SMTP ‹n›", ErrorClass: 7, Count: 187}, {Queue: "mail", Text: "", ErrorClass: 8}}}
	s := &admin.Server{}
	s.Attach(st)
	const path = "/api/v1/queues/mail/actions"
	started := `{"id":"a1","queue":"mail","queue_escaped":"mail","do":"(redrive|move|delete|release)","state":"(dead|reserved|ready)","done":0,"left":312,"failed":0,"ended":false}`
	all := storage.ActionRequest{Queue: "mail", State: storage.Dead, Expect: -1}
	with := func(change func(*storage.ActionRequest)) storage.ActionRequest {
		r := all
		change(&r)
		return r
	}
	for _, tt := range []struct {
		body string
		want storage.ActionRequest
	}{
		{`{"do": "redrive"}`, all},
		{`{"do": "redrive", "state": "dead", "rate": 100, "expect": 312}`, with(func(r *storage.ActionRequest) { r.Rate, r.Expect = 100, 312 })},
		{`{"do": "redrive", "ids": [5, 18446744073709551615]}`, with(func(r *storage.ActionRequest) { r.Filter.IDs = []uint64{5, 1<<64 - 1} })},
		{`{"do": "move", "to": "late", "filter": {"text": "timeout"}}`, with(func(r *storage.ActionRequest) { r.To, r.Filter.Text = "late", "timeout" })},
		{`{"do": "delete", "filter": {"error": "SMTP ‹n›", "failed_until_ms": 1000}}`, with(func(r *storage.ActionRequest) {
			r.Do, r.Filter = storage.Delete, storage.MessageFilter{ErrorClass: 7, HasErrorClass: true, Until: time.UnixMilli(1000)}
		})},
		{`{"do": "release"}`, with(func(r *storage.ActionRequest) { r.Do, r.State = storage.Release, storage.Reserved })},
		{`{"do": "move", "state": "ready", "to": "late"}`, with(func(r *storage.ActionRequest) { r.State, r.To = storage.Ready, "late" })},
		{`{"do": "redrive", "filter": {"error": ""}}`, with(func(r *storage.ActionRequest) { r.Filter = storage.MessageFilter{ErrorClass: 8, HasErrorClass: true} })},
	} {
		st.asked = storage.ActionRequest{}
		talk(t, s, []request{{"POST", path, tt.body, 202, started}})
		if !reflect.DeepEqual(st.asked, tt.want) {
			t.Errorf("%s asks for %+v, want %+v", tt.body, st.asked, tt.want)
		}
	}
	talk(t, s, []request{
		{"GET", "/api/v1/actions/a1", "", 200, started},
		{"GET", "/api/v1/actions", "", 200, `{"actions":\[` + started + `\]}`},
		{"DELETE", "/api/v1/actions/a1", "", 200, `{"id":"a1",.*"left":312,"failed":0,"ended":true,"error":"stopped"}`},
		{"GET", "/api/v1/actions/a2", "", 404, `{"error":"no such action, or the server has restarted since it began"}`},
		{"DELETE", "/api/v1/actions/a2", "", 404, `{"error":"no such action, or the server has restarted since it began"}`},
	})

	st.asked = storage.ActionRequest{}
	talk(t, s, []request{
		{"POST", path, `{}`, 400, `{"error":"do is \\"\\"; it can be redrive, move, delete, release, bury or purge"}`},
		{"POST", path, `{"do": "purge", "state": "ready"}`, 400, `{"error":"purge deletes all live messages .*"}`},
		{"POST", path, `{"do": "redrive", "state": "ready"}`, 400, `{"error":"these messages are already ready"}`},
		{"POST", path, `{"do": "redrive", "state": "lost"}`, 400, `{"error":"unknown state \\"lost\\"; .*"}`},
		{"POST", path, `{"do": "delete", "state": "reserved"}`, 400, `{"error":"a worker has these messages: release them first"}`},
		{"POST", path, `{"do": "release", "state": "ready"}`, 400, `{"error":"only reserved messages can be released"}`},
		{"POST", path, `{"do": "delete", "state": "ready", "filter": {"error": "x"}}`, 400, `{"error":"error and failed_until_ms apply only to dead messages"}`},
		{"POST", path, `{"do": "move"}`, 400, `{"error":"to is missing: .*"}`},
		{"POST", path, `{"do": "delete", "to": "late"}`, 400, `{"error":"to does not apply to delete: leave it out"}`},
		{"POST", path, `{"do": "delete", "ids": []}`, 400, `{"error":"ids is empty"}`},
		{"POST", path, `{"do": "delete", "ids": [1], "filter": {"text": "a"}}`, 400, `{"error":"give ids or a filter, not both"}`},
		{"POST", path, `{"do": "delete", "ids": ["1"]}`, 400, `{"error":"invalid body: .*"}`},
		{"POST", path, `{"do": "delete", "id": 1}`, 400, `{"error":"invalid body: json: unknown field \\"id\\""}`},
		{"POST", path, `{"do": "redrive", "rate": -1}`, 400, `{"error":"rate must be 0.001 to 1000000 messages a second"}`},
		{"POST", path, `{"do": "redrive", "expect": -1}`, 400, `{"error":"expect must not be negative"}`},
		{"POST", path, `{"do": "redrive", "filter": {"error": "SMTP"}}`, 404, `{"error":"no dead message in this queue has this error"}`},
		{"POST", path, `{"do": "redrive", "filter": {"error": "SMTP"}, "expect": 3}`, 409, `{"error":"the messages have changed: 0 match now","count":0}`},
		{"POST", "/api/v1/queues/none/actions", `{"do": "redrive"}`, 404, `{"error":"there is no queue \\"none\\""}`},
	})
	if !reflect.DeepEqual(st.asked, storage.ActionRequest{}) {
		t.Errorf("a refused request asked the storage for %+v", st.asked)
	}
	st.err = &storage.ChangedError{Now: 313}
	talk(t, s, []request{{"POST", path, `{"do": "redrive", "expect": 312}`, 409, `{"error":"the messages have changed: 313 match now","count":313}`}})
	st.err = storage.ErrOldFormat
	talk(t, s, []request{{"POST", path, `{"do": "redrive"}`, 409, `{"error":"not available until all servers are upgraded"}`}})
	st.err = &storage.ReadOnlyError{Master: "a:1"}
	talk(t, s, []request{{"POST", path, `{"do": "redrive"}`, 421, `{"error":"read-only: .*"}`}})
	st.err = errors.New("disk")
	talk(t, s, []request{{"POST", path, `{"do": "redrive"}`, 503, `{"error":"disk"}`}})
}

// TestWorkersOfASlave shows that a slave, which has no workers, does not say that a queue lacks them.
func TestWorkersOfASlave(t *testing.T) {
	for _, role := range []error{nil, &storage.ReadOnlyError{Master: "10.0.0.1:1978"}} {
		st := newStore()
		st.queues[0].Age, st.writable = 2*time.Minute, role
		s := &admin.Server{}
		s.Attach(st)
		for _, target := range []string{"/api/v1/summary", "/api/v1/queues/" + st.queues[0].Name, "/api/v1/queues"} {
			if got := ask(t, s, "GET", target).Body.String(); strings.Contains(got, `"no_worker"`) != (role == nil) {
				t.Errorf("%s of a server that is %v: got %s", target, role, got)
			}
		}
	}
}

// TestLargeMessages shows that without BodyMemory a message must fit into the buffer.
func TestLargeMessages(t *testing.T) {
	s := &admin.Server{}
	s.Attach(openStore(t))
	const mail, want = "/api/v1/queues/mail/messages", `{"error":"the JSON of the message has more than 2097152 bytes"}`
	for _, size := range []int{2 << 20, 3 << 20} {
		talk(t, s, []request{{"POST", mail, `{"body": "` + strings.Repeat("x", size) + `"}`, 400, want}})
	}
}
