package admin_test

import (
	"strings"
	"testing"

	"qserver/admin"
)

func TestMessageWithoutABodyIsRefused(t *testing.T) {
	st, s := openStore(t), &admin.Server{}
	s.Attach(st)
	const messages, cron, refusal = "/api/v1/queues/q/messages", "/api/v1/cron/j", `{"error":"the message has no body: .*"}`

	var requests []request
	for _, body := range []string{
		`{}`, `null`, `{"body": null}`, `{"body_base64": null}`, `{"key": "k"}`, `{"replaces": "1-0"}`,
		`{"callback": "b"}`, `{"join": "b"}`, `{"imported": {}}`,
	} {
		requests = append(requests, request{"POST", messages, body, 400, refusal})
	}
	talk(t, s, append(requests, []request{
		{"PUT", cron, `{"queue": "q", "line": "@yearly"}`, 400, refusal},
		{"PUT", cron, `{"queue": "q", "line": "@yearly", "body": null}`, 400, refusal},
		{"GET", cron, "", 404, `.*`},
	}...))

	w := askBody(t, s, "POST", messages, `{"body": "a"}`+"\n{}\n"+`{"body": "c"}`, "Content-Type", "application/x-ndjson")
	if w.Code != 400 || !strings.Contains(w.Body.String(), "line 2: the message has no body") {
		t.Errorf("a bulk enqueue got %d %s, want a refusal of line 2", w.Code, w.Body)
	}
	wantQueue(t, st, "q", 1)
}

func TestEmptyBodyIsAccepted(t *testing.T) {
	st, s := openStore(t), &admin.Server{}
	s.Attach(st)
	const messages, cron, empty = "/api/v1/queues/q/messages", "/api/v1/cron/j", `.*"line":"@yearly","body_base64":"",.*`
	talk(t, s, []request{
		{"POST", messages, `{"body": ""}`, 200, `.*`},
		{"POST", messages, `{"body_base64": ""}`, 200, `.*`},
		{"POST", messages, `{"body_base64":"","dedup":"` + strings.Repeat("d", 5000) + `"}`, 200, `.*`},
		{"POST", messages, `{"body": "", "body_base64": null}`, 200, `.*`},
		{"POST", messages, `{"body": "", "callback": "b"}`, 200, `.*`},
		{"PUT", cron, `{"queue": "q", "line": "@yearly", "body": ""}`, 200, empty},
		{"PUT", cron, `{"queue": "q", "line": "@yearly", "body_base64": ""}`, 200, empty},
		{"PUT", cron, `{"queue": "q", "line": "@yearly", "flags": "x"}`, 400, `{"error":"invalid body: field \\"flags\\": .*`},
		// This is what qserver cron add -body '' of 2.0 sends.
		{"PUT", cron, `{"queue_escaped":"q","line":"@yearly","flags":0,"priority":null,"ttl_ms":0,"missed":"once"}`, 200, empty},
	})
	wantQueue(t, st, "q", 4)
}
