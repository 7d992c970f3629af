package replication_test

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/harness"
	"qserver/replication"
)

// The slave gives up on a master that stalls before the handshake's end, closes the connection, and says why.
func TestMasterStallsInHandshake(t *testing.T) {
	reads := func(c net.Conn) { io.Copy(io.Discard, c) }
	for name, tt := range map[string]struct {
		master func(net.Conn) // nil: the dial hangs
		tls    *tls.Config
	}{
		"dial":          {},
		"reads nothing": {master: func(net.Conn) {}},
		"sends nothing": {master: reads},
		"TLS":           {reads, new(tls.Config)},
		"slow": {master: func(c net.Conn) {
			go reads(c)
			for err := error(nil); err == nil; time.Sleep(time.Second) {
				_, err = c.Write([]byte("H"))
			}
		}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { // which fails if a goroutine still waits on the connection
				s := newNode(t, 2, quick()).openAsSlave()
				s.in.TLS = func() *tls.Config { return tt.tls }
				s.in.Connect = func(ctx context.Context, _ string) (net.Conn, error) {
					if tt.master == nil {
						<-ctx.Done()
						return nil, ctx.Err()
					}
					slave, master := net.Pipe()
					go tt.master(master)
					return slave, nil
				}
				begun := time.Now()
				if err := replication.Once(s.in, t.Context()); time.Since(begun) != 10*time.Second || !strings.Contains(err.Error(), "did not respond") {
					t.Errorf("got %v after %v", err, time.Since(begun))
				}
				time.Sleep(5 * time.Second)
			})
		})
	}
}

func TestSlaveSendsNoHello(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, begun := newNode(t, 1, quick()).lead().accept(), time.Now()
		defer c.Close()
		if _, err := c.Read(make([]byte, 1)); err != io.EOF || time.Since(begun) != 10*time.Second {
			t.Errorf("got %v after %v", err, time.Since(begun))
		}
	})
}

// freezingConn stops reading after a number of bytes, until thawed is closed.
type freezingConn struct {
	net.Conn
	left   *atomic.Int64
	thawed <-chan struct{}
}

func (c freezingConn) Read(p []byte) (int, error) {
	if c.left.Load() <= 0 {
		<-c.thawed
	}
	n, err := c.Conn.Read(p)
	c.left.Add(-int64(n))
	return n, err
}

func TestSlaveFreezesDuringSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newNode(t, 1, quick()).lead()
		enqueueBytes(t, m.store, 1<<20)
		var left atomic.Int64
		left.Store(4 << 10)
		newNode(t, 2, quick()).follow(func(context.Context) (net.Conn, error) {
			return freezingConn{m.accept(), &left, t.Context().Done()}, nil
		})
		waitFor(t, "the slave freezes", func() bool { return left.Load() <= 0 })
		put(t, m.store, "q", 0, 10)
		awaitSlowly(t, m, newNode(t, 3, quick()).follow(pipe(m)), 70*time.Second)
	})
}

// The master closes connections under the lock that the other slaves' acks need.
func TestClosingDoesNotWaitForTLSSlave(t *testing.T) {
	dir := t.TempDir()
	cert, err := tls.LoadX509KeyPair(harness.NewAuthority(t, dir, "ca").Issue(t, dir, "master", 2))
	if err != nil {
		t.Fatal(err)
	}
	synctest.Test(t, func(t *testing.T) {
		m := newNode(t, 1, quick()).lead()
		slave, master := net.Pipe()
		go m.out.ServeConn(tls.Server(master, &tls.Config{Certificates: []tls.Certificate{cert}}))
		if err := tls.Client(slave, &tls.Config{InsecureSkipVerify: true}).Handshake(); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		begun := time.Now()
		if m.out.Detach(); time.Since(begun) > 0 {
			t.Errorf("it took %v", time.Since(begun))
		}
	})
}
