package memcache_test

import (
	"io"
	"net"
	"os/exec"
	"runtime"
	"testing"
	"time"

	"qserver/e2e/support/testmode"
	"qserver/protocol/memcache"
	"qserver/storage"
)

// A client that hangs up right behind its last answer is gone at once, also when nobody else does anything.
func TestLoneClientHangsUp(t *testing.T) { testLoneClientHangsUp(t) }

func BenchmarkTargetLoneClientHangsUp(b *testing.B) {
	for b.Loop() {
		testLoneClientHangsUp(b)
	}
}

func testLoneClientHangsUp(t testing.TB) {
	s := start(t, tcp, func(_ *memcache.Server, o *storage.Options) { o.Sync = storage.SyncNever })
	began := time.Now()
	for range 100 {
		nc, err := s.connect()
		if err != nil {
			t.Fatal(err)
		}
		for range 50 {
			io.WriteString(nc, "version\r\n")
			if _, err := io.ReadFull(nc, make([]byte, len("VERSION 1.2.3\r\n"))); err != nil {
				t.Fatal(err)
			}
		}
		nc.Close()
		eventually(t, "the connection is still there", func() bool { return s.Stats().CurrConnections == 0 })
	}
	testmode.Target(t, "serving 100 clients", time.Since(began), 10*time.Second)
}

// While other programs keep all cores busy, a client that is alone has its answers as soon as two that take turns.
func BenchmarkTargetLoneClientBesideBusyCores(b *testing.B) {
	for b.Loop() {
		testLoneClientBesideBusyCores(b)
	}
}

func testLoneClientBesideBusyCores(t testing.TB) {
	s := start(t, tcp, func(_ *memcache.Server, o *storage.Options) { o.Sync = storage.SyncNever })
	var clients [2]net.Conn
	for i := range clients {
		nc, err := s.connect()
		if err != nil {
			t.Fatal(err)
		}
		defer nc.Close()
		clients[i] = nc
	}
	for range 2 * runtime.NumCPU() {
		busy := exec.Command("sh", "-c", "while kill -0 $PPID; do :; done") // it ends with this program
		if err := busy.Start(); err != nil {
			t.Fatal(err)
		}
		defer func() {
			busy.Process.Kill()
			busy.Wait()
		}()
	}
	time.Sleep(100 * time.Millisecond) // until they are
	const trips = 1000
	var alone, together time.Duration
	for range 2 {
		for _, sum := range []*time.Duration{&alone, &together} {
			began := time.Now()
			for i := range trips {
				nc := clients[0]
				if sum == &together {
					nc = clients[i%2]
				}
				io.WriteString(nc, "version\r\n")
				if _, err := io.ReadFull(nc, make([]byte, len("VERSION 1.2.3\r\n"))); err != nil {
					t.Fatal(err)
				}
			}
			*sum += time.Since(began)
		}
	}
	testmode.Target(t, "serving the lone client", alone, 4*together)
}

// A frame that arrives together with the large body before it is run at once.
func TestFrameBehindLargeBody(t *testing.T) {
	s := start(t, tcp, func(_ *memcache.Server, o *storage.Options) { o.Sync = storage.SyncNever })
	noop := binaryRequest(0x0a, nil, "", "", 0, 0)
	for _, size := range []int{4096, 16384, 20_000, 100_000} {
		nc, err := s.connect()
		if err != nil {
			t.Fatal(err)
		}
		defer nc.Close()
		nc.SetDeadline(time.Now().Add(waitLimit))
		for round := range 30 {
			for _, say := range []string{noop, binaryRequest(0x01, make([]byte, 8), "q", repeat("x", size), 0, 0) + noop} {
				io.WriteString(nc, say)
				if _, err := io.ReadFull(nc, make([]byte, 24*(1+len(say)/size))); err != nil {
					t.Fatalf("size %d, round %d: %v", size, round, err)
				}
			}
		}
	}
}
