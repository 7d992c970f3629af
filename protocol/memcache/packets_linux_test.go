//go:build !portable

package memcache_test

import (
	"io"
	"net"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"qserver/e2e/support/testmode"
	"qserver/protocol/memcache"
	"qserver/storage"
)

// corkedClose sends s and the end of the stream in one packet.
func (c *client) corkedClose(s string) {
	c.t.Helper()
	tcp, _ := c.nc.(*net.TCPConn)
	if secure, ok := c.nc.(secureConn); ok {
		tcp = secure.tcp
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		c.t.Fatal(err)
	}
	raw.Control(func(fd uintptr) { err = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_CORK, 1) })
	if err != nil {
		c.t.Fatal(err)
	}
	c.send(s)
	if err := c.nc.(tcpStream).CloseWrite(); err != nil {
		c.t.Fatal(err)
	}
}

// A stream that ends in the packet of its last command is noticed to have ended, whoever serves the connection.
func TestHalfCloseInTheLastPacket(t *testing.T) {
	s := start(t, tcp, nil)
	for range 50 {
		for _, first := range []bool{true, false} {
			for _, tt := range []struct{ send, want string }{
				{"version\r\n", version},
				{"get q/t=60000\r\n", "END\r\n"},
				{"version\r\nget q/t=60000\r\n", version + "END\r\n"},
				{"set w 0 0 1\r\nx\r\n", "STORED\r\n"},
			} {
				c := s.dial()
				if !first {
					c.wantOpen()
				}
				c.corkedClose(tt.send)
				c.want(tt.want)
				c.wantEnd()
			}
		}
	}
}

func TestReplyArrivesInOneRead(t *testing.T) { testSmallCommandsAreNotHeldBack(t) }

// Commands in two and three writes from a client that lets its system collect small ones. Where both sides wait for each other's
// next packet a step takes 40 ms.
func BenchmarkTargetSmallCommandsAreNotHeldBack(b *testing.B) {
	for b.Loop() {
		testSmallCommandsAreNotHeldBack(b)
	}
}

func testSmallCommandsAreNotHeldBack(t testing.TB) {
	s := start(t, tcp, func(_ *memcache.Server, o *storage.Options) { o.Sync = storage.SyncNever })
	nc, err := s.connect()
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	nc.(*net.TCPConn).SetNoDelay(false)
	nc.SetDeadline(time.Now().Add(time.Minute))
	steps := 300
	if testmode.Reduced() {
		steps = 50
	}
	var took []time.Duration
	buf := make([]byte, 1000)
	step := func(want string, writes ...string) {
		t.Helper()
		begin := time.Now()
		for _, w := range writes {
			if _, err := io.WriteString(nc, w); err != nil {
				t.Fatal(err)
			}
		}
		n, err := nc.Read(buf) // a reply goes out in one write: one read has all of it
		if got := string(buf[:n]); got != want {
			t.Fatalf("%q: got %q in one read (%v), want %q", writes, got, err, want)
		}
		took = append(took, time.Since(begin))
	}
	for range steps {
		step("STORED\r\n", "set q 7 0 5\r\nhello\r\n")
		step("VALUE q 7 5\r\nhello\r\nEND\r\n", "get q\r\n")
		step("DELETED\r\n", "delete q\r\n")
	}
	prompt := func(what string) {
		slices.Sort(took)
		half := took[len(took)/2]
		t.Logf("%s: half within %v, 99 of 100 within %v", what, half, took[len(took)*99/100])
		testmode.Target(t, what+": the median step", half, 5*time.Millisecond)
		took = nil
	}
	prompt("one write a command")
	for range steps {
		step("STORED\r\n", "set q 7 0 5\r\n", "hello\r\n")
	}
	prompt("body apart")
	for range steps {
		step("STORED\r\n", "set q 7 0 5\r\n", "hello", "\r\n")
	}
	prompt("body and its end apart")
}
