package admin_test

import (
	"net/http"
	"strings"
	"testing"

	"qserver/admin"
	"qserver/admin/routes"
)

// serverWithOneJob returns a function that sends a request such as "POST /path", and checks that it gets status 400
// with a reason, or succeeds if that is "". The test fails if the ready job in the queue q is gone at its end.
func serverWithOneJob(t *testing.T) (check func(request, body, reason string)) {
	st := openStore(t)
	s := &admin.Server{}
	s.Attach(st)
	t.Cleanup(func() {
		s.Close()
		if q, _ := st.Queue([]byte("q")); q.Ready != 1 {
			t.Errorf("q has %d ready jobs, want 1", q.Ready)
		}
	})

	check = func(request, body, reason string) {
		t.Helper()
		method, target, _ := strings.Cut(request, " ")
		w := askBody(t, s, method, target, body)
		refused := w.Code == http.StatusBadRequest && strings.Contains(w.Body.String(), reason)
		switch {
		case reason == "" && w.Code/100 != 2:
			t.Errorf("%s %s: got %d %.200s, want success", request, body, w.Code, w.Body)
		case reason != "" && !refused:
			t.Errorf("%s %s: got %d %.200s, want 400 with %q", request, body, w.Code, w.Body, reason)
		}
	}
	check("POST /api/v1/queues/q/messages", `{"body": "a", "key": "k", "group": "g"}`, "")
	return check
}

func TestNoRouteIgnoresADryRunOrARepeatedField(t *testing.T) {
	check := serverWithOneJob(t)
	variables := strings.NewReplacer("{name}", "q", "{pattern}", "q*", "{id}", "1", "{job}", "j")
	for _, route := range routes.Table {
		if !route.Has(routes.Mutates) || route.Has(routes.SecretOnly|routes.NeverAnonymous) { // package routes tests the latter
			continue
		}

		request := route.Methods[len(route.Methods)-1] + " " + variables.Replace(route.Path)
		check(request+"?dry_run=true", "", "dry_run would be ignored")
		if route.Handler == routes.RPC {
			check(request, `{"dry_run": true}`, "would be ignored")
		} else {
			check(request, `{"dry_run": "true"}`, "dry_run")
		}
		takesLines := strings.HasSuffix(route.Path, "/messages") || strings.HasSuffix(route.Path, "/import-check")
		if route.TakesBody() && !takesLines {
			check(request, `{"x": 1, "x": 2}`, "several values")
		}
	}
}

func TestDroppedSelectors(t *testing.T) {
	check := serverWithOneJob(t)
	const actions = "POST /api/v1/queues/q/actions"
	const deleteReady = `{"do": "delete", "state": "ready", `
	for _, tt := range []struct{ request, body, reason string }{
		{actions, deleteReady + `"filter": {"text": "b", "text": "a"}}`, "several values"},
		{actions, deleteReady + `"filter": {"text": "b", "T\u0065xt": "a"}}`, "several values"},
		{actions, deleteReady + `"ids": [9], "ids": null, "filter": {"text": "a"}}`, "several values"},
		{actions, deleteReady + `"ids": []}`, "ids is empty"},
		{actions, deleteReady + `"filter": {"text": ""}}`, "filter is empty"},
		{actions, deleteReady + `"filter": {"text": "a", "group": ""}}`, "group"},
		{actions, deleteReady + `"filter": {"text": "a", "class": ""}}`, "class"},
		{actions, deleteReady + `"filter": {"text": "a", "search": ""}}`, "search"},
		{actions, `{"do": "delete", "filter": {"text": "", "failed_until_ms": 0}}`, "filter is empty"},
		{"GET /api/v1/queues/q/count?state=dead&filter=&failed_until_ms=0", "", "failed_until_ms must be"},
		{actions + "?name=other", `{"do": "purge"}`, "name would be ignored"},
		{"POST /api/v1/queues/q/take?class=Mail", "", "class would be ignored"},
		{actions, `{"do": "delete", "state": ""}`, "state is empty"},
		{actions, `{"do": "purge", "ids": []}`, "accepts only"},
		{actions + "?group=", `{"do": "purge"}`, "group would be ignored"},
		{"POST /rpc/clear?queue=", "", "queue would be ignored"},
		{"POST /rpc/clear?class=Mail", "", "class would be ignored"},
		{"POST /rpc/clear?DB=1&DB=0", "", "DB has several values"},
		{"POST /rpc/ulog_remove?ts=1&ts=now", "", "ts has several values"},

		{actions + "?dry_run=false&name=q", `{"do": "delete", "do": "delete", "to": "", "ids": null, "filter": {"text": "b", "class": null}}`, ""},
		{"POST /api/v1/queues/r/messages?class=Mail&name=ann&preview=1", `{"body": "a"}`, ""},
		{"POST /api/v1/queues/r/actions", `{"do": "redrive", "state": "", "to": "", "to_escaped": "s", "ids": [9], "filter": {"text": ""}}`, ""},
		{actions, `{"do": "redrive", "state": "", "to": ""}`, ""},
		{actions, deleteReady + `"filter": {"text": "b", "failed_until_ms": 0}}`, ""},
		{actions, `{"do": "delete", "state": "", "expect": 0, "filter": {"group": "g", "text": "", "failed_until_ms": 0}}`, ""},
		{"POST /rpc/ulog_remove?ts=1&ts=1&_=1&_=2", "", ""},
	} {
		check(tt.request, tt.body, tt.reason)
	}
}

// Typed clients send zero values for the fields that they do not use, and a worker may label its requests.
func TestUnusedFieldsBesideASelector(t *testing.T) {
	check := serverWithOneJob(t)
	const actions = "POST /api/v1/queues/q/actions"
	for _, tt := range []struct{ request, body string }{
		{actions, `{"do": "delete", "state": "ready", "filter": {"class": "SyncJob", "text": ""}}`},
		{actions, `{"do": "delete", "state": "ready", "filter": {"group": "other", "text": ""}}`},
		{actions, `{"do": "redrive", "filter": {"text": "a", "failed_until_ms": 0}}`},
		{actions, `{"do": "delete", "state": "", "filter": {"class": "SyncJob", "text": "", "failed_until_ms": 0}}`},
		{actions + "?name=", `{"do": "redrive"}`},
		{"GET /api/v1/queues/q/count?state=dead&class=SyncJob&failed_until_ms=0", ""},
		{"GET /api/v1/queues/q/messages?filter=a&failed_until_ms=0", ""},
		{"POST /api/v1/queues/r/take?name=worker1", ""},
		{"POST /api/v1/queues/q/ack?name=worker1&class=Mail", `{"receipts": [9]}`},
		{"POST /api/v1/queues/q/requeue?name=worker1", `{"receipts": [9]}`},
		{"POST /api/v1/queues/q/fail?name=worker1&class=Mail", `{"receipts": [9]}`},
	} {
		check(tt.request, tt.body, "")
	}
}
