package memcache_test

import (
	"testing"
	"time"

	"qserver/e2e/support/testmode"
	"qserver/protocol/memcache"
	"qserver/storage"
)

// Some clients connect at startup, or buffer part of a command, and send the rest much later.
func TestFirstCommandMayBeLate(t *testing.T) {
	text := "set q 0 0 5000\r\n" + repeat("x", 5000) + "\r\n"
	binary := binaryRequest(0x01, make([]byte, 8), "q", repeat("x", 20), 0, 0)
	for _, command := range []string{text, binary} {
		for _, sent := range []int{0, 2, 26, 40} {
			bubble(t, nil, func(t *testing.T, s *server) {
				c := s.dial()
				c.send(command[:sent])
				sleep(testmode.Size[float64](3600, 300))
				c.send(command[sent:])
				sleep(1)
				if got := s.queue("q").Ready; got != 1 {
					t.Errorf("silence after %q: got %d messages, want 1", command[:sent], got)
				}
			})
		}
	}
}

func TestUnusedConnectionsCloseWhenConnectionsRunShort(t *testing.T) {
	bubble(t, func(s *memcache.Server, _ *storage.Options) { s.MaxConns = 6 }, func(t *testing.T, s *server) {
		idle, waiting := s.dial(), s.dial()
		idle.wantOpen()
		waiting.send("get q/t=60000\r\n")
		var unused []*client
		for _, sent := range []string{"", "\x80\x01", "nonsense\r\n", ""} {
			c := s.dial()
			c.send(sent)
			unused = append(unused, c)
			sleep(1)
		}
		unused[2].want("ERROR\r\n")
		sleep(20)
		for _, c := range unused[:3] {
			c.wantEnd()
		}
		unused[3].wantOpen()
		idle.wantOpen()
		s.dial().do("set q 0 0 1\r\nx\r\n", "STORED\r\n")
		waiting.want("VALUE q/t=60000 0 1\r\nx\r\nEND\r\n")
	})
}

// Closing a connection without a body would free no memory.
func TestUnusedConnectionsStayWhenBodyMemoryRunsShort(t *testing.T) {
	bubble(t, func(s *memcache.Server, _ *storage.Options) { s.MaxItemSize, s.BodyMemory = 64<<10, 128<<10 }, func(t *testing.T, s *server) {
		unused := s.dial()
		sleep(1)
		stalled := s.dial()
		stalled.send("set q 0 0 65536\r\n" + repeat("x", 65535))
		sleep(20)
		stalled.wantEnd()
		unused.wantOpen()
	})
}

func TestIdleTimeoutCountsFromTheLastByte(t *testing.T) {
	bubble(t, func(s *memcache.Server, _ *storage.Options) { s.IdleTimeout = 5 * time.Second }, func(t *testing.T, s *server) {
		unused, slow := s.dial(), s.dial()
		for range 2 {
			for _, part := range []string{"set q", " 0 0 15000\r\n", repeat("x", 5000), repeat("x", 5000), repeat("x", 5000), "\r\n"} {
				sleep(4)
				slow.send(part)
			}
			slow.want("STORED\r\n")
		}
		unused.wantEnd()
	})
}
