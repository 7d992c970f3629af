//go:build !portable

package memcache_test

import (
	"fmt"
	"io"
	"net"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"qserver/protocol/memcache"
	"qserver/storage"
)

// vanish makes a client's socket drop every packet, as if its host were gone.
func vanish(t *testing.T, nc net.Conn) {
	t.Helper()
	raw, err := tcpConnOf(nc).SyscallConn()
	if err != nil {
		t.Fatal(err)
	}

	dropAll := unix.SockFprog{Len: 1, Filter: &unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K}}
	raw.Control(func(fd uintptr) {
		err = unix.SetsockoptSockFprog(int(fd), unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &dropAll)
	})
	if err != nil {
		t.Fatal(err)
	}
}

func tcpConnOf(nc net.Conn) *net.TCPConn {
	if secure, ok := nc.(secureConn); ok {
		return secure.tcp
	}
	return nc.(*net.TCPConn)
}

// A job that is sent to a vanished worker goes to another. A worker that reads nothing for as long keeps its job.
func TestVanishedWorker(t *testing.T) {
	shortSilence := func(s *memcache.Server, _ *storage.Options) { s.SetMaxPeerSilence(300 * time.Millisecond) }
	servers := map[string]*server{"direct": start(t, tcp, shortSilence), "forwarded": startFollower(t, tcp, shortSilence)}
	overTLS = true
	servers["TLS"] = start(t, tcp, shortSilence)
	overTLS = false

	for name, s := range servers {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := s.with(t)
			producer := s.dial()

			large := repeat("x", 512<<10) // more than the receive window
			producer.do(fmt.Sprintf("set large 0 0 %d\r\n%s\r\n", len(large), large), "STORED\r\n")
			slow, err := s.connect()
			if err != nil {
				t.Fatal(err)
			}
			defer slow.Close()
			io.WriteString(slow, "get large\r\n")
			eventually(t, "the slow worker gets no job", func() bool { return s.queue("large").Reserved == 1 })

			gone := s.dial()
			gone.do("set q 0 0 1\r\na\r\nget q\r\ndelete q\r\n", "STORED\r\n"+value+"DELETED\r\n") // creates the queue
			gone.send("get q/t=60000\r\n")
			eventually(t, "the worker does not wait", func() bool { return s.queue("q").Waiters == 1 })
			vanish(t, gone.nc)
			producer.do("set q 0 0 1\r\na\r\n", "STORED\r\n")
			eventually(t, "the worker still waits", func() bool { return s.queue("q").Waiters == 0 })
			producer.do("get q/t=50000\r\n", "VALUE q/t=50000 0 1\r\na\r\nEND\r\n")

			io.WriteString(slow, "delete large\r\n")
			want := fmt.Sprintf("VALUE large 0 %d\r\n%s\r\nEND\r\nDELETED\r\n", len(large), large)
			got := make([]byte, len(want))
			if n, err := io.ReadFull(slow, got); err != nil || string(got) != want {
				t.Errorf("the slow worker read %d bytes with error %v, want its job and DELETED", n, err)
			}
		})
	}
}
