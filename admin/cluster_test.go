package admin_test

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/access"
	"qserver/admin"
)

// fakeCluster is a server's view of its cluster.
type fakeCluster struct{ leader http.Handler } // nil: this server leads

func (c *fakeCluster) Leader() http.Handler { return c.leader }
func (c *fakeCluster) HasLeader() bool      { return true }
func (c *fakeCluster) Leads() bool          { return c.Leader() == nil }

func (*fakeCluster) CaughtUp(context.Context) error { return nil }
func (*fakeCluster) Stalled() error                 { return nil }
func (*fakeCluster) LeaderAccepts() error           { return nil }

var promoting = map[string]http.Handler{"/api/v1/promote": http.NotFoundHandler(), "/api/v1/cluster": http.NotFoundHandler()}

// A follower asks who sends a request, as if it answered itself, and hands on what is about queues. The leader does not ask again.
func TestFollowerAsksWhoSends(t *testing.T) {
	const own, leaders, refused = "own", "leader's", "refused"
	for _, tt := range []struct {
		target, here, withLogin, far string // far: without a login, from another machine
	}{
		{"GET /api/v1/queues", leaders, leaders, refused},
		{"GET /api/v1/queues/q", leaders, leaders, refused},
		{"GET /api/v1/queues/a%2F..//b", leaders, leaders, refused},
		{"GET /api/v1/queues/q/messages", leaders, refused, refused},
		{"GET /api/v1/cron", leaders, refused, refused},
		{"POST /api/v1/queues/q/pause", leaders, refused, refused},
		{"PATCH /api/v1/queues/q/settings", leaders, refused, refused},
		{"DELETE /api/v1/actions/1", leaders, refused, refused},
		{"GET /rpc/status", leaders, leaders, refused},
		{"POST /rpc/clear", leaders, refused, refused},
		{"GET /api/v1/status", own, own, refused},
		{"GET /api/v1/cluster", own, own, refused},
		{"GET /rpc/report", own, own, refused},
		{"POST /rpc/synchronize", own, refused, refused},
		{"GET /healthz", own, own, own},
		{"GET /readyz", own, own, own},
		{"POST /api/v1/promote", refused, refused, refused}, // it needs a login everywhere
		// Paths that only look like one of the leader's, or like a protected one.
		{"POST /API/V1/queues/q/pause", own, refused, refused},
		{"POST /api%2Fv1/queues/q/pause", own, refused, refused},
		{"POST //api/v1/queues/q/pause", own, refused, refused},
		{"POST /x/../api/v1/queues/q/pause", own, refused, refused},
		{"POST /rpc/%63lear", leaders, refused, refused},
		{"POST /api/v1/%70romote", own, refused, refused}, // it has no row
		{"POST /api/v1/promote?x=/api/v1/queues", refused, refused, refused},
		{"POST /api/v1/x/../promote", own, refused, refused}, // the same
	} {
		method, target, _ := strings.Cut(tt.target, " ")
		for _, from := range []struct {
			address string
			login   bool
			want    string
		}{{"127.0.0.1:1", false, tt.here}, {"127.0.0.1:1", true, tt.withLogin}, {"192.0.2.1:1", false, tt.far}} {
			reached := own
			follower := &admin.Server{LoginToChange: from.login, Endpoints: promoting,
				Authorize: func(w http.ResponseWriter, _ *http.Request) bool {
					reached = refused
					w.WriteHeader(http.StatusUnauthorized)
					return false
				},
				Cluster: &fakeCluster{http.HandlerFunc(func(http.ResponseWriter, *http.Request) { reached = leaders })}}
			follower.Attach(newStore())
			r := httptest.NewRequest(method, "http://localhost"+target, nil)
			r.RemoteAddr = from.address
			r.Header.Set("Qserver-Rights", "all=*")
			for _, name := range []string{"X-Forwarded-For", "X-Real-Ip", "Forwarded", "X-Trusted"} {
				if from.address == "192.0.2.1:1" { // they don't bring it any nearer
					r.Header.Set(name, "127.0.0.1")
				}
			}
			if follower.Handler().ServeHTTP(httptest.NewRecorder(), r); reached != from.want {
				t.Errorf("%s from %s, LoginToChange %v: %s, want %s", tt.target, from.address, from.login, reached, from.want)
			}
		}
	}
}

// What a follower hands on is answered without a login, but for a mounted endpoint that changes something, and is never handed on again.
func TestTrusted(t *testing.T) {
	elsewhere := http.HandlerFunc(func(http.ResponseWriter, *http.Request) { t.Error("it was handed on again") })
	for _, tt := range []struct {
		name, target string
		elsewhere    http.Handler
		origin       string
		want         int
		permissions  string // of the sender; "": all
	}{
		{"read", "GET /api/v1/queues", nil, "", 200, ""},
		{"change", "PATCH /api/v1/queues/q/settings", nil, "", 400, ""}, // for want of a body
		{"change without the right", "PATCH /api/v1/queues/q/settings", nil, "", 403, "see=*"},
		{"read without the right", "GET /api/v1/queues/mail", nil, "", 403, "put=*"},
		{"rights that can't be read", "GET /api/v1/queues/mail", nil, "", 403, "everything"},
		{"protected", "POST /api/v1/promote", nil, "", 401, ""},
		{"purge", "POST /rpc/clear", nil, "", 200, ""},
		{"purge by a browser's GET", "GET /rpc/clear", nil, "http://localhost", 403, ""},
		{"no leader any more", "GET /api/v1/queues", elsewhere, "", 503, ""},
		{"no leader any more, Kyoto Tycoon", "GET /rpc/status", elsewhere, "", 503, ""},
	} {
		leader := &admin.Server{LoginToChange: true, AllowFlushAll: true, Cluster: &fakeCluster{tt.elsewhere}, Endpoints: promoting,
			Authorize: func(w http.ResponseWriter, _ *http.Request) bool {
				w.WriteHeader(http.StatusUnauthorized)
				return false
			}}
		leader.Attach(newStore())
		method, target, _ := strings.Cut(tt.target, " ")
		r, w := httptest.NewRequest(method, "http://10.0.0.2:7000"+target, nil), httptest.NewRecorder()
		r.RemoteAddr = "10.0.0.1:1"
		r.Header.Set("Qserver-User", "ann")
		r.Header.Set("Qserver-Rights", cmp.Or(tt.permissions, "all=*"))
		r.Header.Set("Qserver-From", "192.0.2.9:5")
		if tt.origin != "" {
			r.Header.Set("Origin", tt.origin)
		}
		if leader.Trusted().ServeHTTP(w, r); w.Code != tt.want {
			t.Errorf("%s: got %d %s, want %d", tt.name, w.Code, w.Body, tt.want)
		}
		if w.Header().Get("X-Frame-Options") != "" {
			t.Errorf("%s: headers that the other server sets, too", tt.name)
		}
	}
}

// Somebody whom another server has let in gets events from the leader until the account is gone there, also if old logins of the account are closed.
func TestTrustedEvents(t *testing.T) {
	_, hash := access.NewToken()
	path := filepath.Join(t.TempDir(), "users")
	write := func(text string) {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("ann:!" + hash + ":see=*\n")
	accounts, err := access.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	synctest.Test(t, func(t *testing.T) {
		leader := &admin.Server{Accounts: accounts, Cluster: &fakeCluster{}}
		leader.Attach(&quietStore{fakeStore: newStore()})
		defer leader.Close()
		r := httptest.NewRequest("GET", "http://10.0.0.2:7000/api/v1/events", nil)
		r.Header.Set("Qserver-User", "ann")
		r.Header.Set("Qserver-Rights", "see=*")
		ended := make(chan struct{})
		go func() {
			defer close(ended)
			leader.Trusted().ServeHTTP(httptest.NewRecorder(), r)
		}()
		select {
		case <-ended:
			t.Fatal("the stream has ended at once")
		case <-time.After(time.Minute):
		}
		write("bob:" + hash + "\n")
		if err := accounts.Reload(); err != nil {
			t.Fatal(err)
		}
		select {
		case <-ended:
		case <-time.After(time.Minute):
			t.Error("the stream goes on without the account")
		}
	})
}

// A client can't make the way to the leader drop who it is: HTTP drops the headers that "Connection" names.
func TestHandedOnHeaders(t *testing.T) {
	var user, permissions string
	leader := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		user, permissions = r.Header.Get("Qserver-User"), r.Header.Get("Qserver-Rights")
	}))
	defer leader.Close()
	at, err := url.Parse(leader.URL)
	if err != nil {
		t.Fatal(err)
	}
	s := &admin.Server{Accounts: users{"ann": "all=mail.*"}, Cluster: &fakeCluster{httputil.NewSingleHostReverseProxy(at)}}
	as(t, s, "ann", "GET /api/v1/queues", "", "Connection", "Qserver-User, Qserver-Rights")
	if user != "ann" || permissions != "all=mail.*" {
		t.Errorf("the leader takes the client for %q with the rights %q, want ann with all=mail.*", user, permissions)
	}
}

// The proxy's transport sends a body of known length, and then reads once more to check that nothing follows. By then,
// the leader's response may have begun, which closes the body. An error from that read would cut the response off.
func TestForwardedBodyEndsAfterResponseBegins(t *testing.T) {
	proxy := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		io.CopyN(w, r.Body, r.ContentLength)
		http.NewResponseController(w).Flush()

		_, err := r.Body.Read(make([]byte, 1))
		fmt.Fprint(w, " ", err)
	})
	follower := &admin.Server{Cluster: &fakeCluster{proxy}}
	follower.Attach(newStore())
	defer follower.Close()
	server := httptest.NewServer(follower.Handler())
	defer server.Close()

	const body = `{"count": 1}`
	for _, target := range []string{"take", "take?count=1"} { // the follower compares that parameter with the body
		response, err := server.Client().Post(server.URL+"/api/v1/queues/q/"+target, "", strings.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}

		got, err := io.ReadAll(response.Body)
		response.Body.Close()
		if want := body + " EOF"; string(got) != want || err != nil {
			t.Errorf("%s: the proxy read %q (%v), want %q", target, got, err, want)
		}
	}
}

// deadlineRecorder remembers the last read deadline of a connection.
type deadlineRecorder struct {
	http.ResponseWriter
	readDeadline time.Time
}

func (d *deadlineRecorder) SetReadDeadline(deadline time.Time) error {
	d.readDeadline = deadline
	return nil
}

// After the body, net/http reads on to notice a disconnection. A deadline for that read would cancel a waiting take.
func TestForwardedBodyLeavesNoReadDeadline(t *testing.T) {
	proxy := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { io.Copy(w, r.Body) })
	follower := &admin.Server{Cluster: &fakeCluster{proxy}}
	follower.Attach(newStore())
	defer follower.Close()

	const body = `{"count": 1, "wait": "1m"}`
	request := httptest.NewRequest("POST", "http://localhost/api/v1/queues/q/take?count=1", strings.NewReader(body))
	request.RemoteAddr = "127.0.0.1:1234" // without users, only local clients may take
	response := httptest.NewRecorder()
	conn := &deadlineRecorder{ResponseWriter: response}
	follower.Handler().ServeHTTP(conn, request)

	if got := response.Body.String(); got != body || !conn.readDeadline.IsZero() {
		t.Errorf("the proxy read %q and left the deadline %v, want %q and none", got, conn.readDeadline, body)
	}
}
