//go:build !portable

package memcache_test

import (
	"bytes"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"qserver/protocol/memcache"
	"qserver/storage"
)

// heldConn lies beneath a TLS client, and lets a test decide how its records are sent.
type heldConn struct {
	net.Conn
	holding bool
	held    []byte
}

func (h *heldConn) Write(p []byte) (int, error) {
	if !h.holding {
		return h.Conn.Write(p)
	}
	h.held = append(h.held, p...)
	return len(p), nil
}

// ackListener counts how often the server sets TCP_QUICKACK on its connections.
type ackListener struct {
	net.Listener
	quickAcks *atomic.Int64
}

func (l ackListener) Accept() (net.Conn, error) {
	nc, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return ackConn{nc.(*net.TCPConn), l.quickAcks}, nil
}

type ackConn struct {
	*net.TCPConn
	quickAcks *atomic.Int64
}

func (c ackConn) SyscallConn() (syscall.RawConn, error) {
	raw, err := c.TCPConn.SyscallConn()
	return ackSocket{raw, c.quickAcks}, err
}

type ackSocket struct {
	syscall.RawConn
	quickAcks *atomic.Int64
}

// Control counts the calls that set TCP_QUICKACK. The option cannot be read back, because the kernel changes it too.
func (s ackSocket) Control(f func(fd uintptr)) error {
	if bytes.Contains(debug.Stack(), []byte("sendTCPAck")) {
		s.quickAcks.Add(1)
	}
	return s.RawConn.Control(f)
}

// recordClient is a TLS client on TCP.
type recordClient struct {
	*client
	transport *heldConn
	quickAcks *atomic.Int64
	keyLog    *bytes.Buffer // the secrets of the session
}

// dialRecords gives s a TLS port, and returns a client that has completed a command there.
func dialRecords(t *testing.T, s *server, version uint16) *recordClient {
	t.Helper()
	own, roots := newCertificate(t)
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	quickAcks := new(atomic.Int64)
	go s.ServeTLS(ackListener{ln, quickAcks}, &tls.Config{Certificates: []tls.Certificate{own}})

	nc, err := net.Dial("tcp", ln.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	transport := &heldConn{Conn: nc}
	keyLog := new(bytes.Buffer)
	secure := tls.Client(transport, &tls.Config{RootCAs: roots, ServerName: "queue", MaxVersion: version, KeyLogWriter: keyLog})
	c := &client{t: t, nc: secure, kind: tcp, done: make(chan struct{})}
	c.moved = sync.NewCond(&c.mu)
	go c.receive()
	t.Cleanup(func() {
		nc.Close()
		<-c.done
	})

	c.wantOpen()
	return &recordClient{c, transport, quickAcks, keyLog}
}

// seal returns a record for each text, and sends nothing.
func (c *recordClient) seal(texts ...string) []byte {
	c.transport.held = nil
	c.transport.holding = true
	for _, text := range texts {
		io.WriteString(c.nc, text)
	}
	c.transport.holding = false
	return c.transport.held
}

// eachTLSVersion runs f with a server that fsyncs enqueues, and a client of it.
func eachTLSVersion(t *testing.T, f func(t *testing.T, s *server, c *recordClient)) {
	for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
		t.Run(tls.VersionName(version), func(t *testing.T) {
			s := start(t, tcp, func(_ *memcache.Server, o *storage.Options) { o.Sync = storage.SyncEnqueue })
			f(t, s, dialRecords(t, s, version))
		})
	}
}

const recordSet = "set q 0 0 1\r\nx\r\n"

func TestTLSRecordsShareAnFsync(t *testing.T) {
	eachTLSVersion(t, func(t *testing.T, s *server, c *recordClient) {
		c.do(recordSet, "STORED\r\n")
		sets := make([]string, 20)
		for i := range sets {
			sets[i] = fmt.Sprintf("set q 0 0 1000\r\n%01000d\r\n", i)
		}
		before := s.store.Stats().Syncs

		c.transport.Write(c.seal(sets...))
		c.want(repeat("STORED\r\n", len(sets)))

		// One is usual. On a loaded machine, the connection's periodic wake-up may interrupt the reading.
		if syncs := s.store.Stats().Syncs - before; syncs > 5 {
			t.Errorf("%d records in one write took %d fsyncs, want at most 5", len(sets), syncs)
		}
	})
}

// Half a record neither delays the responses to the records before it, nor gets lost.
func TestTLSClientSendsHalfARecordAndWaits(t *testing.T) {
	eachTLSVersion(t, func(t *testing.T, _ *server, c *recordClient) {
		for _, sent := range []int{1, 4, 5, 6, 30} { // the header has 5 bytes
			whole := c.seal(recordSet)
			split := c.seal("version\r\n" + recordSet)

			c.transport.Write(append(whole, split[:sent]...))
			c.want("STORED\r\n")

			c.transport.Write(split[sent:])
			c.want(version + "STORED\r\n")
		}
	})
}

func TestTLSStreamEndsInsideARecord(t *testing.T) {
	eachTLSVersion(t, func(t *testing.T, s *server, c *recordClient) {
		two := c.seal(recordSet, recordSet)
		c.transport.Write(two[:len(two)-1])
		c.transport.Conn.(*net.TCPConn).CloseWrite()

		c.want("STORED\r\n")
		c.wantEnd()
	})
}

// A client with Nagle's algorithm holds a record back until the previous one is acknowledged. The kernel ends the delay
// by itself after 40 ms, so the test waits for the server's own request.
func TestTLSPartialRequestIsAcknowledgedAtOnce(t *testing.T) {
	eachTLSVersion(t, func(t *testing.T, _ *server, c *recordClient) {
		const request = "set q 0 0 5\r\nhello\r\n"
		for _, part := range []string{"set q", "set q 0 0 5\r\n", "set q 0 0 5\r\nhel", "set q 0 0 5\r\nhello"} {
			before := c.quickAcks.Load()
			io.WriteString(c.nc, part)
			for begin := time.Now(); c.quickAcks.Load() == before; time.Sleep(time.Millisecond) {
				if time.Since(begin) > waitLimit {
					t.Fatalf("after %q, the server did not set TCP_QUICKACK, want it set", part)
				}
			}

			io.WriteString(c.nc, request[len(part):])
			c.want("STORED\r\n")
		}

		before := c.quickAcks.Load()
		io.WriteString(c.nc, request)
		c.want("STORED\r\n")
		c.wantOpen()
		if n := c.quickAcks.Load() - before; n != 0 {
			t.Errorf("complete requests set TCP_QUICKACK %d times, want 0", n)
		}

		io.WriteString(c.nc, "set q 0 0 1 noreply\r\nx\r\n")
		eventually(t, "after a request without a reply, TCP_QUICKACK is not set", func() bool { return c.quickAcks.Load() > before })
	})
}

// Without TLS, a client's own buffer can split a request in the same way.
func TestPartialBodyIsAcknowledgedAtOnce(t *testing.T) {
	s := start(t, tcp, nil)
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	quickAcks := new(atomic.Int64)
	go s.Serve(ackListener{ln, quickAcks})
	counted := s.with(t)
	counted.ln = ln
	c := counted.dial()
	c.wantOpen()

	before := quickAcks.Load()
	io.WriteString(c.nc, "set q 0 0 5\r\nhel")
	eventually(t, "after half a body, TCP_QUICKACK is not set", func() bool { return quickAcks.Load() > before })
}
