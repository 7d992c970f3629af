package admin_test

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"qserver/access"
	"qserver/admin"
	"qserver/storage"
)

// Clients of the HTTP port that mean harm, or are broken, must not take memory or time from the queues.

// sizedStore has a queue with one message, whose body has this size. It counts what is read of it.
type sizedStore struct {
	*fakeStore
	size  int
	whole atomic.Int64 // times that all of the body was read
	lists atomic.Int64
}

func (s *sizedStore) Message(_ []byte, id uint64, most int) (storage.Message, error) {
	if most >= s.size {
		s.whole.Add(1)
	}
	return storage.Message{ID: id, Size: s.size, Body: make([]byte, min(most, s.size))}, nil
}

func (s *sizedStore) Messages(context.Context, []byte, storage.MessageState, storage.MessageFilter, string, int) (storage.MessagePage, error) {
	s.lists.Add(1)
	return storage.MessagePage{Messages: make([]storage.Message, 10)}, nil
}

// stuckWriter is a client that reads nothing until it is released.
type stuckWriter struct {
	*httptest.ResponseRecorder
	released chan struct{}
}

func (w stuckWriter) Write(p []byte) (int, error) {
	<-w.released
	return w.ResponseRecorder.Write(p)
}

func (w stuckWriter) WriteString(s string) (int, error) { return w.Write([]byte(s)) }

// Clients that don't read make the server hold few large answers. Those that go while they wait cost nothing.
func TestSlowReaders(t *testing.T) {
	for _, tt := range []struct {
		target string
		did    func(*sizedStore) int64
		most   int64
	}{
		{"/api/v1/queues/mail/messages/1/body", func(s *sizedStore) int64 { return s.whole.Load() }, 2},
		{"/api/v1/queues/mail/messages/1", func(s *sizedStore) int64 { return s.whole.Load() }, 0}, // JSON has only the beginning
		{"/api/v1/queues/mail/messages", func(s *sizedStore) int64 { return s.lists.Load() }, 32},
	} {
		synctest.Test(t, func(t *testing.T) {
			st := &sizedStore{fakeStore: newStore(), size: 1 << 20}
			s := &admin.Server{}
			s.Attach(st)
			ctx, leave := context.WithCancel(t.Context())
			released := make(chan struct{})
			var all sync.WaitGroup
			for range 200 {
				all.Go(func() {
					r := httptest.NewRequestWithContext(ctx, "GET", "http://localhost"+tt.target, nil)
					r.RemoteAddr = "127.0.0.1:9"
					s.Handler().ServeHTTP(stuckWriter{httptest.NewRecorder(), released}, r)
				})
			}
			synctest.Wait()
			if got := tt.did(st); got != tt.most {
				t.Errorf("%s by 200 clients that don't read: %d have it in memory, want %d", tt.target, got, tt.most)
			}
			leave()
			synctest.Wait()
			if got := tt.did(st); got != tt.most {
				t.Errorf("%s: after they hung up %d were read, want %d", tt.target, got, tt.most)
			}
			close(released)
			all.Wait()
			s.Close()
		})
	}
}

// stuckBody sends the beginning of a body, and the rest only when it is released.
type stuckBody struct {
	text     io.Reader
	read     *atomic.Int64
	released chan struct{}
}

func (b stuckBody) Read(p []byte) (int, error) {
	n, err := b.text.Read(p)
	b.read.Add(int64(n))
	if err == io.EOF {
		<-b.released
		err = io.ErrUnexpectedEOF
	}
	return n, err
}

// Clients that send the most of a large body, and then nothing, take little memory.
func TestSlowWriters(t *testing.T) {
	const clients, sent = 200, 400 << 10
	for _, tt := range []struct{ request, kind string }{
		{"PUT /api/v1/cron/daily", "application/json"},
		{"POST /api/v1/queues/mail/messages", "application/json"},
		{"POST /api/v1/queues/mail/messages", "application/x-ndjson"},
	} {
		st := openStore(t)
		synctest.Test(t, func(t *testing.T) {
			s := &admin.Server{}
			s.Attach(st)
			released := make(chan struct{})
			var read atomic.Int64
			var all sync.WaitGroup
			for range clients {
				all.Go(func() {
					method, target, _ := strings.Cut(tt.request, " ")
					r := httptest.NewRequest(method, "http://localhost"+target, stuckBody{strings.NewReader(`{"body": "` + strings.Repeat("x", sent)), &read, released})
					r.RemoteAddr = "127.0.0.1:9"
					r.Header.Set("Content-Type", tt.kind)
					w := httptest.NewRecorder()
					if s.Handler().ServeHTTP(w, r); w.Code != http.StatusBadRequest {
						t.Errorf("%s: got %d %s, want 400", tt.request, w.Code, w.Body)
					}
				})
			}
			synctest.Wait()
			if got, most := read.Load(), int64(4*(sent+100)+clients*(32<<10)); got > most {
				t.Errorf("%s as %s: the server holds %d bytes of %d clients, want at most %d", tt.request, tt.kind, got, clients, most)
			}
			close(released)
			all.Wait()
			s.Close()
		})
	}
}

// as sends a request by a user of users, and returns the answer.
func as(t *testing.T, s *admin.Server, user, request, body string, header ...string) *httptest.ResponseRecorder {
	t.Helper()
	method, target, _ := strings.Cut(request, " ")
	r := httptest.NewRequestWithContext(t.Context(), method, "http://localhost"+target, strings.NewReader(body))
	r.RemoteAddr = "127.0.0.1:9"
	if user != "" {
		r.SetBasicAuth(user, "pw")
	}
	for i := 0; i < len(header); i += 2 {
		r.Header.Set(header[i], header[i+1])
	}
	w := httptest.NewRecorder()
	s.Handler().ServeHTTP(w, r)
	return w
}

// What can't be is refused as a mistake of the client: 400 or 404, never 5xx.
func TestOddRequests(t *testing.T) {
	s := &admin.Server{}
	s.Attach(openStore(t))
	as(t, s, "", "POST /api/v1/queues/mail/messages", `{"body": "x"}`)
	digits, deep := strings.Repeat("9", 60_000), strings.Repeat("[", 30_000)+strings.Repeat("]", 30_000)
	for _, tt := range []struct {
		request, body string
		code          int
	}{
		{"GET /api/v1/queues/mail/messages?after=x", "", 400},
		{"GET /api/v1/queues/mail/messages?after=99999999999999999999.1", "", 400},
		{"GET /api/v1/queues/mail/messages?after=-1.-1", "", 400},
		{"GET /api/v1/queues/mail/messages?state=reserved&after=x", "", 400},
		{"GET /api/v1/queues/mail/messages?id=18446744073709551616", "", 400},
		{"GET /api/v1/queues/mail/messages?limit=1001", "", 400},
		{"GET /api/v1/queues/mail/messages?limit=" + digits, "", 400},
		{"GET /api/v1/queues/mail/messages/18446744073709551616", "", 400},
		{"GET /api/v1/queues/mail/messages/18446744073709551615", "", 404},
		{"GET /api/v1/queues?after=%FF%00", "", 200},
		{"GET /api/v1/queues?sort=age&after=x", "", 400},
		{"GET /api/v1/queues?" + strings.Repeat("a=b&", 100_000), "", 400},
		{"GET /api/v1/audit?after=99999999999999999999", "", 400},
		{"GET /api/v1/queues//messages", "", 404},
		{"GET /api/v1/queues/%00", "", 404},
		{"POST /api/v1/queues//messages", `{"body": "x"}`, 400},
		{"POST /api/v1/queues/%0A/messages", `{"body": "x"}`, 400},
		{"POST /api/v1/queues/" + strings.Repeat("a", 251) + "/messages", `{"body": "x"}`, 400},
		{"POST /api/v1/queues/mail/messages", deep, 400},
		{"POST /api/v1/queues/mail/messages", `{"priority": ` + digits + `}`, 400},
		{"POST /api/v1/queues/mail/actions", deep, 400},
		{"POST /api/v1/queues/mail/actions", `{"expect": ` + digits + `}`, 400},
		{"POST /api/v1/queues/mail/actions", `{"do": "delete", "ids": [` + strings.Repeat("1,", 100_000) + `1]}`, 400},
		{"POST /api/v1/queues/mail/actions", `{"do": "delete"} {"do": "purge"}`, 400},
		{"POST /api/v1/queues/mail/actions", "\x1f\x8b\x08\x00", 400},
		{"POST /api/v1/queues/mail/pause", `{"reason": "` + strings.Repeat("x", 1000) + `"}`, 400},
		{"PATCH /api/v1/queues/mail/settings", `{"rate": 1e999}`, 400},
		{"PATCH /api/v1/queues/mail/settings", `{"rate": "NaN"}`, 400},
		{"PATCH /api/v1/queues/mail/settings", `{"rate": ` + deep + `}`, 400},
		{"PUT /api/v1/cron/a%0Ab", `{"queue": "mail", "line": "@daily", "body": ""}`, 400},
		{"GET /api/v1/events", "a body that may never come", 400},
	} {
		if w := as(t, s, "", tt.request, tt.body); w.Code != tt.code {
			t.Errorf("%.80s %.40s: %d %.200s, want %d", tt.request, tt.body, w.Code, w.Body, tt.code)
		}
	}
}

// Only another server of a cluster may say who sends a request.
func TestForgedHeaders(t *testing.T) {
	st := openStore(t)
	s := &admin.Server{Accounts: users{"shop": "see=mail.*"}}
	s.Attach(st)
	forged := []string{"Qserver-User", "boss", "Qserver-Rights", "all=*", "Qserver-From", "127.0.0.1:1"}
	if w := as(t, s, "shop", "GET /api/v1/me", "", forged...); strings.TrimSpace(w.Body.String()) != `{"user":"shop","rights":"see=mail.*"}` {
		t.Errorf("with forged headers shop is %s", w.Body)
	}
	if w := as(t, s, "", "GET /api/v1/me", "", forged...); w.Code != 401 {
		t.Errorf("without a login, with forged headers: %d, want 401", w.Code)
	}
}

// Errors don't name queues that the user may not see, and nobody pauses a queue in another one's name.
func TestWhatFewRightsTell(t *testing.T) {
	s := &admin.Server{Accounts: users{"shop": "all=mail.*", "boss": "all=*"}}
	s.Attach(openStore(t))
	as(t, s, "boss", "POST /api/v1/queues/hidden/messages", `{"body": "x"}`)
	as(t, s, "boss", "PUT /api/v1/cron/daily", `{"queue": "hidden", "line": "@daily", "body": ""}`)
	_, id, _ := strings.Cut(as(t, s, "boss", "POST /api/v1/queues/hidden/actions", `{"do": "delete"}`).Body.String(), `"id":"`)
	id, _, _ = strings.Cut(id, `"`)
	for _, request := range []string{"GET /api/v1/cron/daily", "POST /api/v1/cron/daily/run", "DELETE /api/v1/cron/daily", "PUT /api/v1/cron/daily",
		"GET /api/v1/actions/" + id, "DELETE /api/v1/actions/" + id} {
		body := ""
		if strings.HasPrefix(request, "PUT") {
			body = `{"queue": "mail.new", "line": "@daily", "body": ""}`
		}
		w := as(t, s, "shop", request, body)
		if w.Code != 403 || strings.Contains(w.Body.String(), "hidden") {
			t.Errorf("%s: %d %s, want 403 without the queue's name", request, w.Code, w.Body)
		}
	}
	if w := as(t, s, "shop", "POST /api/v1/queues/mail.new/pause", `{"by": "boss"}`); !strings.Contains(w.Body.String(), `"by":"shop"`) {
		t.Errorf("shop pauses a queue in the boss's name: %s", w.Body)
	}
}

// Of very many streams of events few are served. All end with the server, and one ends when its user's account is gone.
func TestManyStreams(t *testing.T) {
	st := newStore()
	synctest.Test(t, func(t *testing.T) {
		var mu sync.Mutex
		known := users{"ann": "see=*", "bob": "see=*"}
		s := &admin.Server{Accounts: changing{&mu, known}}
		s.Attach(&quietStore{fakeStore: st})
		var all sync.WaitGroup
		var refused, ended atomic.Int64
		open := func(user string) {
			all.Go(func() {
				if as(t, s, user, "GET /api/v1/events", "").Code == http.StatusServiceUnavailable {
					refused.Add(1)
				}
				ended.Add(1)
			})
		}
		open("bob")
		synctest.Wait()
		for range 10_000 {
			open("ann")
		}
		synctest.Wait()
		if got := refused.Load(); got != 10_001-64 {
			t.Errorf("of 10,001 streams %d were refused, want %d", got, 10_001-64)
		}
		mu.Lock()
		delete(known, "bob")
		mu.Unlock()
		time.Sleep(6 * time.Second)
		if got := ended.Load() - refused.Load(); got != 1 {
			t.Errorf("after bob's account had gone %d streams ended, want 1", got)
		}
		s.Close()
		all.Wait()
	})
}

// changing are users that come and go.
type changing struct {
	mu *sync.Mutex // guards users
	users
}

func (c changing) Login(ctx context.Context, address, name, password string) (access.User, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.users.Login(ctx, address, name, password)
}

func (c changing) Renew(u access.User) (access.User, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.users.Renew(u)
}

// quietStore has no actions.
type quietStore struct{ *fakeStore }

func (quietStore) Actions() []storage.Action { return nil }

// Users who may change nothing can't push the changes of others out of the audit log.
func TestAuditIsKept(t *testing.T) {
	s := &admin.Server{Accounts: users{"shop": "put=mail.*", "ops": "manage=mail.*", "boss": "all=*"}}
	s.Attach(openStore(t))
	for range 30 {
		as(t, s, "shop", "POST /api/v1/queues/mail.new/pause", "{}")
		as(t, s, "shop", "POST /api/v1/marks", `{"text": "x"}`)
		as(t, s, "ops", "POST /api/v1/queues/pay/pause", "{}")
	}
	as(t, s, "ops", "POST /api/v1/queues/mail.new/pause", "{}")
	as(t, s, "ops", "POST /api/v1/queues/mail.new/resume", "")
	as(t, s, "boss", "POST /rpc/clear", "")
	got := as(t, s, "boss", "GET /api/v1/audit", "").Body.String()
	for entry, want := range map[string]int{`"who":"shop"`: 1, `"queue":"pay"`: 1, `"result":"ok"`: 2, `"result":"status code 450"`: 1} {
		if n := strings.Count(got, entry); n != want {
			t.Errorf("%d entries have %s, want %d: %s", n, entry, want, got)
		}
	}
}
