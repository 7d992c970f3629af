package admin_test

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"qserver/admin"
	"qserver/admin/routes"
	"qserver/e2e/support/testmode"
)

// accessSpec restates docs/security.md and docs/access.md by hand. It must not be generated from routes.Table.
var accessSpec = []struct {
	class, permission, servedBy string
	requests                    string // "~" stands for /api/v1
}{
	{"public", "", "node", `GET /healthz, GET /readyz, GET /, GET /queues, GET /queue, GET /message, GET /dead, GET /recurring, GET /workers,
		GET /classes, GET /class, GET /search, GET /job-log, GET /batches, GET /docs, GET /docs/alerts,
		GET /servers, GET /log, GET /static/0/style.css, GET /login, POST /login, GET /logout, POST /logout`},
	{"tycoon", "count", "node", `GET /rpc/void, POST /rpc/void, GET /rpc/echo, POST /rpc/echo, GET /rpc/report, POST /rpc/report,
		GET /rpc/ulog_list, POST /rpc/ulog_list`},
	{"tycoon", "count", "leader", `GET /rpc/status, POST /rpc/status`},
	{"counts", "", "node", `GET ~/me, GET ~/openapi.yaml`},
	{"counts", "count", "node", `GET /metrics, GET ~/status, GET ~/replication, GET ~/cluster, GET /servers`},
	{"counts", "manage", "node", `GET /debug/pprof/, GET /debug/pprof/symbol, POST /debug/pprof/symbol`},
	{"counts", "count", "leader", `GET ~/summary, GET ~/queues, GET ~/queues/q, GET ~/queues/a/b, GET ~/queue?name=q, GET ~/queues/q/settings,
		GET ~/queues/q/history, GET ~/queues/q/times, GET ~/patterns/q*/settings, GET ~/settings, GET ~/actions, GET ~/actions/1, GET ~/history,
		GET ~/marks, GET ~/workers, GET ~/connections, GET /, GET /queues, GET /queue?name=q, GET /workers`},
	{"messages", "count", "leader", `GET ~/events, GET ~/queues/q/count, GET ~/batches, GET ~/queues/q/batches`},
	{"messages", "put", "leader", `GET ~/queues/q/batches/b`},
	{"messages", "see", "leader", `GET ~/queues/q/messages, GET ~/queue/messages?name=q, GET ~/queues/q/messages/1,
		GET ~/queues/q/messages/1/body, GET ~/queues/q/errors, GET ~/errors, GET ~/cron, GET ~/cron/j, GET /message?name=q&id=1, GET /dead, GET /recurring,
		GET ~/queues/q/groups, GET ~/queues/q/keys?key=k, GET ~/queues/q/retries, GET ~/retries, GET /retries, GET ~/queues/q/failures, GET ~/failures, GET /failures,
		GET ~/queues/q/backlog, GET ~/queues/q/classes, GET ~/classes, GET ~/search?search=x`},
	{"messages", "see", "node", `GET ~/job-log`},
	{"messages", "manage", "node", `GET ~/logins`},
	{"messages", "manage", "leader", `GET ~/audit, GET /log, POST ~/backup`},
	{"change", "put", "leader", `POST ~/queues/q/messages, POST ~/queues/q/import-check, DELETE ~/queues/q/keys?key=k, POST ~/marks,
		POST ~/queues/q/batches/b/close, POST ~/queues/q/batches/b/abort, POST ~/queues/q/batches/b/cancel`},
	{"change", "take", "leader", `POST ~/queues/q/take, POST ~/queues/q/ack, POST ~/queues/q/requeue, POST ~/queues/q/fail`},
	{"change", "maintain", "leader", `PATCH ~/queues/q/settings, POST ~/queues/q/pause, POST ~/queues/q/resume, POST ~/queues/q/actions,
		PATCH ~/patterns/q*/settings, POST ~/patterns/q*/pause, POST ~/patterns/q*/resume, DELETE ~/actions/1, PUT ~/cron/j, DELETE ~/cron/j,
		POST ~/cron/j/run, POST ~/cron/j/pause, POST ~/cron/j/resume, DELETE ~/queues/q/batches/b, DELETE ~/queues/q/running/1`},
	{"change", "manage", "leader", `POST ~/backup/confirm, GET /rpc/clear, POST /rpc/clear, POST /rpc/%63lear`},
	{"change", "manage", "node", `POST /rpc/synchronize?DB=9, POST /rpc/ulog_remove`},
	{"role", "manage", "node", `POST ~/promote, POST ~/follow, POST ~/cluster/members, DELETE ~/cluster/members, POST ~/cluster/leader`},
	{"secret", "", "node", `POST /replication/v1/stream, POST /replication/v1/rival, GET ~/replication/sums`},
	{"secret", "", "cluster port", `POST /journal/v1/entries`},
}

// accessModes lists the classes that anonymous clients may use, on the same machine and from elsewhere.
var accessModes = []struct{ options, local, remote string }{
	{"", "public tycoon counts messages change", "public"},
	{"tls-ca", "public tycoon counts", "public"},
	{"exposed", "public tycoon", "public"},
	{"exposed tls-ca", "public tycoon", "public"},
	{"insecure", "public tycoon counts messages change", "public tycoon counts"},
	{"exposed insecure", "public tycoon counts messages change", "public tycoon counts"},
	{"exposed insecure tls-ca", "public tycoon counts", "public tycoon counts"},
	{"users", "public tycoon", "public"},
	{"users exposed tls-ca", "public tycoon", "public"},
	{"users exposed insecure", "public tycoon", "public"},
}

// grants are the permissions of the users of accessServer.
var grants = map[string]string{"put": "put", "take": "take", "count": "count", "see": "see count",
	"maintain": "maintain see count", "manage": "manage maintain see count"}

var noContent = http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusNoContent) })

func accessServer(t *testing.T, options string) *admin.Server {
	s := &admin.Server{Public: strings.Contains(options, "exposed"), Insecure: strings.Contains(options, "insecure"),
		LoginToChange: strings.Contains(options, "tls-ca"), Pprof: true, Metrics: noContent, Endpoints: map[string]http.Handler{},
		Manual: noContent,
		Authorize: func(w http.ResponseWriter, r *http.Request) bool {
			ok := r.Header.Get("Authorization") == "Digest good"
			if !ok {
				w.WriteHeader(http.StatusUnauthorized)
			}
			return ok
		}}
	if strings.Contains(options, "users") {
		s.Accounts = users{"put": "put=*", "take": "take=*", "count": "count=*", "see": "see=*", "maintain": "maintain=*", "manage": "manage=*"}
	}
	for _, row := range routes.Table {
		if row.Handler == routes.Mounted {
			s.Endpoints[row.Path] = noContent
		}
	}
	t.Cleanup(func() { s.Close() })
	return s
}

// forwardTo is a follower's view of its cluster. Like a real one, it passes on neither credentials nor context values. It marks the leader's responses.
func forwardTo(ctx context.Context, leader *admin.Server) admin.Cluster {
	return &fakeCluster{http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r = r.Clone(ctx)
		r.Header.Del("Authorization")
		w.Header().Set("Served-By", "leader")
		leader.Trusted().ServeHTTP(w, r)
	})}
}

// caller is a client of the HTTP port.
type caller struct {
	from        string // "local", "remote" or "proxy"
	credentials string // "", "secret", "wrong secret", "password", "token" or "cookie"
	user        string
	cookies     []*http.Cookie
}

func callersOf(t *testing.T, s *admin.Server) (all []caller) {
	for _, from := range []string{"local", "remote", "proxy"} {
		all = append(all, caller{from: from}, caller{from: from, credentials: "secret"}, caller{from: from, credentials: "wrong secret"})
	}
	if s.Accounts == nil {
		return all
	}
	for user := range grants {
		browser := surfer{t: t, s: s}
		browser.login(user, "pw", "")
		all = append(all, caller{"local", "password", user, nil}, caller{"remote", "token", user, nil}, caller{"proxy", "cookie", user, browser.cookies})
	}
	return append(all, caller{"local", "password", "stranger", nil}, caller{"local", "token", "stranger", nil})
}

func (c caller) request(ctx context.Context, line string) *http.Request {
	method, target, _ := strings.Cut(strings.Replace(line, "~", "/api/v1", 1), " ")
	r := httptest.NewRequestWithContext(ctx, method, "http://localhost:1978"+target, strings.NewReader("malformed, so that nothing changes"))
	r.Header.Set("Accept", "application/json")
	if c.from != "remote" {
		r.RemoteAddr = "127.0.0.1:9"
	}
	if c.from == "proxy" {
		r.Header.Set("Via", "1.1 proxy")
	}
	switch c.credentials {
	case "secret":
		r.Header.Set("Authorization", "Digest good")
	case "wrong secret":
		r.Header.Set("Authorization", "Digest bad")
	case "password":
		r.SetBasicAuth(c.user, "pw")
	case "token":
		r.Header.Set("Authorization", "Bearer token-"+c.user)
	case "cookie":
		r.AddCookie(c.cookies[0])
	}
	return r
}

// refusal returns the expected status, 401 or 403, or 0 if the caller is admitted. open lists the classes that need no credentials.
func (c caller) refusal(class, permission, open string) int {
	switch {
	case class == "public", c.credentials == "secret", c.credentials == "" && strings.Contains(open, class):
		return 0
	case class == "secret", grants[c.user] == "":
		return http.StatusUnauthorized
	case !strings.Contains(grants[c.user], permission):
		return http.StatusForbidden
	}
	return 0
}

func respond(s *admin.Server, r *http.Request) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	s.Handler().ServeHTTP(w, r)
	return w
}

// requestLines splits a list of accessSpec, and adds HEAD wherever GET only reads.
func requestLines(list string) (lines []string) {
	for line := range strings.SplitSeq(list, ",") {
		line = strings.TrimSpace(line)
		lines = append(lines, line)
		if target, ok := strings.CutPrefix(line, "GET "); ok && target != "/rpc/clear" {
			lines = append(lines, "HEAD "+target)
		}
	}
	return lines
}

func TestAccessSpecCoversTable(t *testing.T) {
	covered := map[string]bool{}
	for _, spec := range accessSpec {
		for _, line := range requestLines(spec.requests) {
			r := caller{}.request(t.Context(), line)
			m := routes.Find(r.Method, r.URL)
			if m.Handler == routes.None {
				t.Errorf("%s has no row", line)
			}
			covered[r.Method+m.Path] = true
		}
	}
	for _, row := range routes.Table {
		for _, method := range row.Methods {
			if !covered[method+row.Path] {
				t.Errorf("%s %s is missing from accessSpec", method, row.Path)
			}
		}
	}
}

// TestAccessMatrix sends every request of accessSpec as every kind of caller in every mode, directly and through a follower.
func TestAccessMatrix(t *testing.T) {
	st := openStore(t)
	ctx, cancel := context.WithCancel(t.Context())
	cancel() // event streams return at once
	for i, mode := range accessModes {
		if testmode.Reduced() && i%4 != 0 { // no options, "insecure", and one with users
			continue
		}
		leader, follower := accessServer(t, mode.options), accessServer(t, mode.options)
		follower.Cluster = forwardTo(ctx, leader)
		leader.Attach(st)
		follower.Attach(st)
		askBody(t, leader, "POST", "/api/v1/queues/a%2Fb/messages", `{"body":"x"}`, "Authorization", "Digest good")
		for name, s := range map[string]*admin.Server{"direct": leader, "follower": follower} {
			t.Run(name+" "+mode.options, func(t *testing.T) {
				for _, c := range callersOf(t, s) {
					open := mode.remote
					if c.from == "local" {
						open = mode.local
					}
					checkAccess(ctx, t, s, c, open)
				}
			})
		}
	}
}

func checkAccess(ctx context.Context, t *testing.T, s *admin.Server, c caller, open string) {
	for _, spec := range accessSpec {
		want := c.refusal(spec.class, spec.permission, open)
		if want == 0 && spec.servedBy == "cluster port" {
			want = http.StatusNotFound
		}
		for _, line := range requestLines(spec.requests) {
			r := c.request(ctx, line)
			if spec.class == "public" {
				r.Header.Set("Accept", "text/html")
			}
			if line == "POST /logout" {
				r.Header.Del("Cookie") // the session is still needed
			}
			w := respond(s, r)
			what := fmt.Sprintf("%s (%s %s %s): %d %.100s", line, c.from, c.credentials, c.user, w.Code, w.Body)
			forwarded := w.Header().Get("Served-By") == "leader"
			unrouted := w.Code == 405 || w.Code == 501 || w.Code == 404 && strings.Contains(w.Body.String(), "no such endpoint")
			switch {
			case want != 0 && w.Code != want:
				t.Errorf("%s, want %d", what, want)
			case want == 0 && (w.Code == 401 || w.Code == 403 || unrouted && spec.class != "public"):
				t.Errorf("%s, want it served", what)
			case forwarded != (s.Cluster != nil && spec.servedBy == "leader" && want != 401):
				t.Errorf("%s, forwarded: %v", what, forwarded)
			}
		}
	}
}

func TestRouteWithoutRow(t *testing.T) {
	s := accessServer(t, "")
	s.Endpoints["/api/v1/unlisted"] = noContent
	s.Cluster = &fakeCluster{noContent}
	s.Attach(newStore())
	for line, want := range map[string]int{"GET ~/unlisted": 404, "POST ~/unlisted": 404, "PUT ~/promote": 405, "HEAD /rpc/clear": 405, "POST /rpc/vacuum": 501} {
		if w := respond(s, caller{credentials: "secret"}.request(t.Context(), line)); w.Code != want {
			t.Errorf("%s: got %d, want %d", line, w.Code, want)
		}
	}
}

func TestAnonymousClearKeepsMessages(t *testing.T) {
	for options, from := range map[string]string{"tls-ca": "local", "exposed insecure": "remote"} {
		s, st := accessServer(t, options), newStore()
		s.AllowFlushAll = true
		s.Attach(st)
		if w := respond(s, caller{from: from}.request(t.Context(), "POST /rpc/clear")); w.Code != 401 || len(st.done()) != 0 {
			t.Errorf("%s: got %d and the calls %v, want 401 and none", options, w.Code, st.done())
		}
	}
}

// TestLeaderAccountsDecide purges through a follower whose auth file is out of date.
func TestLeaderAccountsDecide(t *testing.T) {
	for _, tt := range []struct {
		name             string
		follower, leader admin.Accounts
		want             int
	}{
		{"user removed", users{"ann": "all=*"}, users{}, 401},
		{"permission removed", users{"ann": "all=*"}, users{"ann": "see=*"}, 403},
		{"follower without users", nil, users{"ann": "all=*"}, 401},
		{"permission added", users{"ann": "see=*"}, users{"ann": "all=*"}, 202},
		{"leader without users", users{"ann": "maintain=q"}, nil, 202},
	} {
		t.Run(tt.name, func(t *testing.T) {
			st, leader := openStore(t), accessServer(t, "")
			leader.Accounts = tt.leader
			leader.Attach(st)
			askBody(t, leader, "POST", "/api/v1/queues/q/messages", `{"body":"x"}`, "Authorization", "Digest good")
			follower := &admin.Server{Accounts: tt.follower, Cluster: forwardTo(t.Context(), leader)}
			if w := as(t, follower, "ann", "POST /api/v1/queues/q/actions", `{"do":"purge"}`); w.Code != tt.want {
				t.Errorf("got %d %s, want %d", w.Code, w.Body, tt.want)
			}
			if tt.want != 202 {
				wantQueue(t, st, "q", 1)
			}
		})
	}
}

// A follower of 1.9 sends the permissions twice, and the second value is the exact one.
func TestLeaderReadsLastPermissions(t *testing.T) {
	leader := accessServer(t, "")
	leader.Attach(openStore(t))

	r, w := httptest.NewRequest("POST", "http://localhost/api/v1/queues/q/pause", strings.NewReader("{}")), httptest.NewRecorder()
	r.Header["Qserver-Rights"] = []string{"see=q", "maintain=q"}
	if leader.Trusted().ServeHTTP(w, r); w.Code != 200 {
		t.Errorf("a pause with see=q and then maintain=q: got %d %s, want 200", w.Code, w.Body)
	}
}
