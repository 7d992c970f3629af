package memcache_test

import (
	"bytes"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"

	"qserver/protocol/memcache"
	"qserver/storage"
)

// Every write before the login is counted and logged. A quiet one ends its connection, and a quiet enqueue is reported
// as a lost job.
func TestWritesWithoutLogin(t *testing.T) {
	for _, tt := range []struct {
		request string
		lost    int64
		closed  bool
	}{
		{"set q 0 0 3 noreply\r\njob\r\n", 1, true},
		{"set q 0 0 5 noreply\r\na job\r\n", 1, true},
		{"set q 0 0 5000 noreply\r\n", 1, true},
		{"add q 0 0 3 noreply\r\njob\r\n", 1, true},
		{"ms q 3 q T0\r\njob\r\n", 1, true},
		{binaryRequest(0x11, make([]byte, 8), "q", "job", 0, 0), 1, true},
		{binaryRequest(0x11, make([]byte, 8), "q", repeat("x", 2000), 0, 0), 1, true},
		{"delete q noreply\r\n", 0, true},
		{"md q q\r\n", 0, true},
		{"set noreply 0 0 3\r\njob\r\n", 0, false},
		{"ms q 3\r\njob\r\n", 0, false},
	} {
		var log bytes.Buffer
		configure := func(s *memcache.Server, _ *storage.Options) {
			s.Accounts, s.Log = newAccounts(), slog.New(slog.NewTextHandler(&log, nil))
		}
		bubble(t, configure, func(t *testing.T, s *server) {
			s.dial().do("stats\r\n", "CLIENT_ERROR unauthenticated\r\n") // not counted
			s.dial().send(tt.request)
			sleep(1.5)
			synctest.Wait()

			if got := s.store.Stats().QuietRefused; got != tt.lost {
				t.Errorf("%.40q: %d jobs are reported as lost, want %d", tt.request, got, tt.lost)
			}
			if got := s.Stats().Denied; got != 1 {
				t.Errorf("%.40q: %d commands were denied, want 1", tt.request, got)
			}
			if closed := s.Stats().CurrConnections == 1; closed != tt.closed {
				t.Errorf("%.40q: closed is %v, want %v", tt.request, closed, tt.closed)
			}
		})
		if !strings.Contains(log.String(), "refused a write from a client that has not logged in") {
			t.Errorf("%.40q: the log is %q, want the refusal", tt.request, &log)
		}
	}
}

// A client that never reads learns of the refusal when it next writes.
func TestQuietWriteWithoutLoginResets(t *testing.T) {
	s := start(t, tcp, func(s *memcache.Server, _ *storage.Options) { s.Accounts = newAccounts() })
	const job = "set q 0 0 3 noreply\r\njob\r\n"
	c := s.dial()
	c.do(job, "CLIENT_ERROR bad authentication token format\r\n")
	c.wantEnd()

	if _, err := c.nc.Write([]byte(job)); err == nil {
		t.Error("the second job was sent, want an error")
	}
}
