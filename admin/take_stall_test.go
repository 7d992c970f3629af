package admin_test

import (
	"crypto/tls"
	"net"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"qserver/admin"
	"qserver/internal/hangup"
	"qserver/internal/relay"
	"qserver/internal/tlswire"
	"qserver/storage"
)

type stallingStore struct {
	*storage.Store
	stalled bool
}

func (s stallingStore) StalledRecently() bool { return s.stalled }

// acceptedConn returns the server's end of a connection. If hungUp is set, the client's end is closed.
func acceptedConn(t *testing.T, hungUp bool) net.Conn {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()

	client, err := net.Dial("tcp", listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close() })
	conn, err := listener.Accept()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })

	if hungUp {
		client.Close()
		conn.Read(make([]byte, 1)) // waits until the end has arrived
	}
	return conn
}

// The request's context never ends here, so only the socket reveals a hang-up.
func TestTakeAfterStall(t *testing.T) {
	for _, tt := range []struct {
		name                       string
		stalled, hungUp, forwarded bool
		dead                       int64
	}{
		{name: "hang-up", stalled: true, hungUp: true},
		{name: "hang-up through a follower", stalled: true, hungUp: true, forwarded: true},
		{name: "still connected", stalled: true, dead: 1},
		{name: "still connected through a follower", stalled: true, forwarded: true, dead: 1},
		{name: "half-close without a stall", hungUp: true, dead: 1},
	} {
		t.Run(tt.name, func(t *testing.T) {
			conn := acceptedConn(t, tt.hungUp)
			runScenario(t, func(s *scenario) {
				s.call("PATCH", "settings", `{"max_deliveries": 1}`)
				s.must(s.put(storage.PutRequest{}))
				server := &admin.Server{}
				server.Attach(stallingStore{s.store, tt.stalled})

				ctx := s.Context()
				if tt.forwarded {
					conn = tls.Server(&tlswire.Transport{Conn: conn}, nil)
					ctx = (&relay.Prober{Alive: func(string) bool { return true }}).With(ctx, "follower")
				}
				r := httptest.NewRequestWithContext(hangup.WithConn(ctx, conn),
					"POST", "/api/v1/queues/q/take", strings.NewReader(`{"lease": "1s"}`))
				r.Header.Set("Qserver-Rights", "take=q")
				w := httptest.NewRecorder()

				began := time.Now()
				server.Trusted().ServeHTTP(w, r)
				if took := time.Since(began); took != 0 {
					s.Errorf("the take waited for %v, want no wait", took)
				}
				if !strings.Contains(w.Body.String(), "receipt") {
					s.Fatalf("got %d %s, want a receipt", w.Code, w.Body)
				}

				time.Sleep(2 * time.Second)
				s.wantDead(tt.dead)
			})
		})
	}
}
