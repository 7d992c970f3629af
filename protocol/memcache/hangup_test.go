package memcache_test

import (
	"crypto/tls"
	"io"
	"net"
	"testing"

	"qserver/protocol/memcache"
	"qserver/storage"
)

// A halfCloser is a client that can end its stream and still read the replies.
type halfCloser struct {
	net.Conn
	tcp *net.TCPConn
}

func dialHalfCloser(t *testing.T, s *server, encrypted bool) halfCloser {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	nc, err := net.DialTCP("tcp", nil, ln.Addr().(*net.TCPAddr))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { nc.Close() })
	if !encrypted {
		go s.Serve(ln)
		return halfCloser{nc, nc}
	}
	own, roots := newCertificate(t)
	go s.ServeTLS(ln, &tls.Config{Certificates: []tls.Certificate{own}})
	return halfCloser{tls.Client(nc, &tls.Config{RootCAs: roots, ServerName: "queue"}), nc}
}

func (c halfCloser) send(t *testing.T, text string) {
	if _, err := io.WriteString(c, text); err != nil {
		t.Error(err)
	}
}

func (c halfCloser) hangUp(t *testing.T) {
	if encrypted, ok := c.Conn.(*tls.Conn); ok {
		if err := encrypted.CloseWrite(); err != nil {
			t.Error(err)
		}
	}
	if err := c.tcp.CloseWrite(); err != nil {
		t.Error(err)
	}
}

// The end of a stream can lie behind unread input: further commands, or the closing alert of TLS.
func TestHangUpBehindUnreadInput(t *testing.T) {
	for transport, encrypted := range map[string]bool{"tcp": false, "tls": true} {
		for mode, options := range map[string]string{"lease": "/lease=600", "remove": ""} {
			t.Run(transport+"/during a stall/"+mode, func(t *testing.T) {
				stalled, resume := make(chan struct{}), make(chan struct{})
				s := start(t, tcp, func(m *memcache.Server, _ *storage.Options) {
					if mode == "remove" {
						m.GetMode = memcache.GetRemove
					}
					m.ExtraStats = func(func(name, value string)) { close(stalled); <-resume }
				})
				s.dial().do("set q 0 0 1\r\nx\r\n", "STORED\r\n")
				c := dialHalfCloser(t, s, encrypted)
				c.send(t, "stats\r\nget q/t=600000"+options+"\r\n")
				<-stalled
				c.send(t, "version\r\n")
				c.hangUp(t)
				s.turn() // loopback delivery can be asynchronous
				close(resume)
				io.Copy(io.Discard, c) // until the server closes or resets the connection
				if ready := s.queue("q").Ready; ready != 1 {
					t.Errorf("%d messages are ready, want 1", ready)
				}
			})
		}
		t.Run(transport+"/with a full buffer", func(t *testing.T) {
			s := start(t, tcp, nil)
			c := dialHalfCloser(t, s, encrypted)
			c.send(t, "get q/t=600000\r\n"+repeat("version\r\n", 10_000))
			eventually(t, "it never waited", func() bool { return s.store.Stats().Waiters == 1 })
			c.hangUp(t)
			eventually(t, "it still waits", func() bool { return s.store.Stats().Waiters == 0 })
		})
	}
}
