package admin_test

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"qserver/access"
	"qserver/admin"
)

// users are accounts by name, with their permissions as text. Each has the password "pw" and the token "token-NAME".
type users map[string]string

func (u users) find(name string) (access.User, bool) {
	text, ok := u[name]
	if !ok {
		return access.User{}, false
	}
	permissions, err := access.Parse(text)
	if err != nil {
		panic(err)
	}
	return access.User{Name: name, Permissions: permissions}, true
}

func (u users) Login(_ context.Context, _, name, password string) (access.User, error) {
	user, ok := u.find(name)
	if !ok || password != "pw" {
		return access.User{}, access.ErrWrongLogin
	}
	return user, nil
}

func (u users) Token(token string) (access.User, bool) {
	name, _ := strings.CutPrefix(token, "token-")
	return u.find(name)
}

func (u users) User(name string) (access.User, bool) { return u.find(name) }

func (users) SecretUser() access.User { return access.User{Name: access.Secret} }

func (u users) Renew(user access.User) (access.User, bool) { return u.find(user.Name) }

// TestRights: each user may do with each queue what the permissions say, and is refused with 403 otherwise.
func TestRights(t *testing.T) {
	st := openStore(t)
	s := &admin.Server{AllowFlushAll: true, Pprof: true, Metrics: http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}),
		Endpoints: map[string]http.Handler{"/api/v1/promote": noContent, "/api/v1/replication/sums": noContent},
		Authorize: func(w http.ResponseWriter, r *http.Request) bool {
			if r.Header.Get("Authorization") == "Digest good" {
				return true
			}
			w.WriteHeader(http.StatusUnauthorized)
			return false
		},
		Accounts: users{"shop": "put=mail.* see=mail.*", "worker": "take=mail.new", "viewer": "see=*", "monitor": "count=*", "ops": "manage=mail.*", "boss": "all=*"}}
	s.Attach(st)
	const none, shop, worker, viewer, ops, boss, secret, monitor = "", "shop", "worker", "viewer", "ops", "boss", "secret", "monitor"
	columns := []string{none, shop, worker, viewer, ops, boss, secret, monitor}
	for _, tt := range []struct {
		request, body string
		want          string // for each of the columns: the first digit of the status, or x for 401, - for 403
	}{
		{"GET /healthz", "", "22222222"},
		{"GET /readyz", "", "22222222"},
		{"GET /rpc/status", "", "2--2-222"}, // Kyoto Tycoon's clients can't log in: on loopback they may read
		{"GET /rpc/void", "", "2--2-222"},
		{"POST /rpc/clear", "", "x----22-"},
		{"POST /rpc/%63lear", "", "x----22-"},
		{"POST /%72pc/clear", "", "x4444444"},
		{"GET /metrics", "", "x--2-222"},
		{"GET /debug/pprof/", "", "x----22-"},
		{"GET /api/v1/me", "", "x2222222"},
		{"GET /api/v1/openapi.yaml", "", "x2222222"},
		{"GET /api/v1/status", "", "x--2-222"},
		{"POST /api/v1/promote", "", "x----22-"},
		{"GET /api/v1/replication/sums", "", "xxxxxx2x"},

		{"POST /api/v1/queues/mail.new/messages", `{"body": "x"}`, "x2---22-"},
		{"POST /api/v1/queues/thumbs/messages", `{"body": "x"}`, "x----22-"},
		{"GET /api/v1/queues/mail.new", "", "x2-22222"},
		{"GET /api/v1/queues/thumbs", "", "x--2-222"},
		{"GET /api/v1/queues/mail.new/messages", "", "x2-2222-"},
		{"GET /api/v1/queues/mail.new/messages/1/body", "", "x2-2222-"},
		{"GET /api/v1/queues/mail.new/errors", "", "x2-2222-"},
		{"GET /api/v1/queues/mail.new/settings", "", "x2-22222"},
		{"GET /api/v1/queue/settings?name=mail.new", "", "x2-22222"},
		{"PATCH /api/v1/queues/mail.new/settings", `{"lease": "1m"}`, "x---222-"},
		{"PATCH /api/v1/queues/thumbs/settings", `{"lease": "1m"}`, "x----22-"},
		{"PATCH /api/v1/patterns/mail.*/settings", `{"lease": "1m"}`, "x---222-"},
		{"PATCH /api/v1/patterns/mail*/settings", `{"lease": "1m"}`, "x----22-"},
		{"POST /api/v1/queues/mail.new/pause", `{}`, "x---222-"},
		{"POST /api/v1/queues/mail.new/resume", ``, "x---222-"},
		{"POST /api/v1/queues/mail.new/take", `{}`, "x-2--22-"},
		{"POST /api/v1/queues/mail.new/ack", `{"receipts": [1]}`, "x-2--22-"},
		{"POST /api/v1/queues/mail.new/actions", `{"do": "purge"}`, "x---222-"},
		{"POST /api/v1/queues/mail.new/actions", `{"do": "move", "state": "ready", "to": "mail.old"}`, "x---222-"},
		{"POST /api/v1/queues/mail.new/actions", `{"do": "move", "state": "ready", "to": "thumbs"}`, "x----22-"},
		{"PUT /api/v1/cron/daily", `{"queue": "mail.new", "line": "@daily", "body": ""}`, "x---222-"},
		{"PUT /api/v1/cron/other", `{"queue": "thumbs", "line": "@daily", "body": ""}`, "x----22-"},
		{"PUT /api/v1/cron/other", `{"queue": "mail.new", "line": "@daily", "body": ""}`, "x----22-"}, // until the boss has changed it, it is of queue thumbs
		{"GET /api/v1/cron/daily", "", "x2-2222-"},
		{"POST /api/v1/cron/other/run", "", "x---222-"},
		{"DELETE /api/v1/cron/other", "", "x---244-"},
		{"GET /api/v1/queues", "", "x2-22222"}, // which lists what they may see
		{"GET /api/v1/summary", "", "x2-22222"},
		{"GET /api/v1/workers", "", "x2-22222"},
		{"GET /api/v1/audit", "", "x---222-"},
		{"GET /api/v1/nothing", "", "x4444444"},
	} {
		method, target, _ := strings.Cut(tt.request, " ")
		for i, user := range columns {
			r := httptest.NewRequest(method, "http://localhost"+target, strings.NewReader(tt.body))
			r.RemoteAddr = "127.0.0.1:9"
			switch {
			case user == secret:
				r.Header.Set("Authorization", "Digest good")
			case user != none && i%2 == 0:
				r.SetBasicAuth(user, "pw")
			case user != none:
				r.Header.Set("Authorization", "Bearer token-"+user)
			}
			w := httptest.NewRecorder()
			s.Handler().ServeHTTP(w, r)
			got := string("0123456789"[w.Code/100])
			switch w.Code {
			case http.StatusUnauthorized:
				got = "x"
			case http.StatusForbidden:
				got = "-"
			}
			if want := tt.want[i : i+1]; got != want {
				t.Errorf("%s by %q: %d %s, want %s", tt.request, user, w.Code, w.Body, want)
			}
		}
	}
}

// TestLists: a list has only what its reader may see.
func TestLists(t *testing.T) {
	st := openStore(t)
	s := &admin.Server{Accounts: users{"shop": "see=mail.*", "boss": "all=*"}}
	s.Attach(st)
	as := func(user, request, body string) string {
		method, target, _ := strings.Cut(request, " ")
		r, w := httptest.NewRequest(method, "http://localhost"+target, strings.NewReader(body)), httptest.NewRecorder()
		r.RemoteAddr = "127.0.0.1:9"
		r.SetBasicAuth(user, "pw")
		s.Handler().ServeHTTP(w, r)
		return w.Body.String()
	}
	for _, queue := range []string{"mail.new", "secret"} {
		as("boss", "POST /api/v1/queues/"+queue+"/messages", `{"body": "x"}`)
		as("boss", "PATCH /api/v1/queues/"+queue+"/settings", `{"lease": "1m"}`)
		as("boss", "PUT /api/v1/cron/"+queue+"-daily", `{"queue": "`+queue+`", "line": "@daily", "body": ""}`)
		as("boss", "POST /api/v1/queues/"+queue+"/take", `{}`)
	}
	for _, target := range []string{"/queues", "/queues?sort=ready", "/settings", "/errors", "/actions", "/cron", "/workers", "/summary"} {
		mayOmitQueue := target == "/errors" || target == "/actions" || target == "/summary" || target == "/workers"
		if got := as("boss", "GET /api/v1"+target, ""); !strings.Contains(got, "secret") && !mayOmitQueue {
			t.Errorf("%s: the boss does not see the queue secret: %s", target, got)
		}
		if got := as("shop", "GET /api/v1"+target, ""); strings.Contains(got, "secret") {
			t.Errorf("%s shows the queue secret to who may not see it: %s", target, got)
		}
	}
	if got := as("shop", "GET /api/v1/queues", ""); !strings.Contains(got, `"total":1,"matching":1`) {
		t.Errorf("shop's queues: %s", got)
	}
}

// TestWhereLoginsAreNeeded: who has to log in to a server without users, by where the port listens and where the request comes from.
func TestWhereLoginsAreNeeded(t *testing.T) {
	st := openStore(t)
	const here, far = "127.0.0.1:9", "192.0.2.1:9"
	gone, leave := context.WithCancel(t.Context())
	leave() // so events end
	for _, tt := range []struct {
		name                             string
		public, insecure, loginToChange  bool
		from                             string
		counts, contents, change, tycoon bool // who asks for these has to log in
	}{
		{"on loopback", false, false, false, here, false, false, false, false},
		{"on loopback, clients log in to the memcached port", false, false, true, here, false, true, true, false},
		{"on loopback, a proxy of another machine", false, false, false, far, true, true, true, true},
		{"on all addresses", true, false, false, here, true, true, true, false},
		{"on all addresses, from another machine", true, false, false, far, true, true, true, true},
		{"on all addresses, insecure", true, true, false, here, false, false, false, false},
		{"on all addresses, insecure, from another machine", true, true, false, far, false, true, true, false},
	} {
		asked := false
		s := &admin.Server{Public: tt.public, Insecure: tt.insecure, LoginToChange: tt.loginToChange, Authorize: func(w http.ResponseWriter, _ *http.Request) bool {
			asked = true
			w.WriteHeader(http.StatusUnauthorized)
			return false
		}}
		s.Attach(st)
		for request, want := range map[string]bool{
			"GET /healthz":                          false,
			"GET /api/v1/queues/mail":               tt.counts,
			"GET /api/v1/status":                    tt.counts,
			"GET /api/v1/queue/errors?name=x":       tt.contents,
			"GET /api/v1/queues/none/messages":      tt.contents,
			"GET /api/v1/audit":                     tt.contents,
			"GET /api/v1/events":                    tt.contents, // which have what is in the audit log
			"PATCH /api/v1/queues/mail/settings":    tt.change,
			"PATCH /api/v1/patterns/mail*/settings": tt.change,
			"POST /api/v1/queues/mail/messages":     tt.change,
			"GET /rpc/void":                         tt.tycoon,
		} {
			method, target, _ := strings.Cut(request, " ")
			r := httptest.NewRequestWithContext(gone, method, "http://localhost"+target, nil) // without a body a change is refused later
			r.RemoteAddr = tt.from
			asked = false
			if s.Handler().ServeHTTP(httptest.NewRecorder(), r); asked != want {
				t.Errorf("%s, %s: a login is needed: %v, want %v", tt.name, request, asked, want)
			}
		}
	}
}
