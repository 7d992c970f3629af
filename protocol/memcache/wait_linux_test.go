//go:build !portable

package memcache_test

import (
	"errors"
	"fmt"
	"runtime"
	"runtime/metrics"
	"testing"
	"time"

	"qserver/protocol/memcache"
	"qserver/storage"
)

func goroutinesStarted() uint64 {
	sample := []metrics.Sample{{Name: "/sched/goroutines-created:goroutines"}}
	metrics.Read(sample)
	return sample[0].Value.Uint64()
}

// parked returns a client whose connection has been left to its dispatcher.
func (s *server) parked() *client {
	c := s.dial()
	c.wantOpen()
	c.wantOpen()
	return c
}

func (s *server) awaitWaiters(n int64) {
	s.t.Helper()
	eventually(s.t, fmt.Sprint("expected ", n, " waiters"), func() bool { return s.store.Stats().Waiters == n })
}

// A get begins its wait and receives its message without a goroutine of its own, as do the commands that are pipelined around it.
func TestWaitingGetsStartNoGoroutines(t *testing.T) {
	const jobs = 100
	for _, tt := range []struct {
		name, ask, before, behind string
		idleTimeout               time.Duration
	}{
		{"alone", "get q/t=600000\r\n", "", "", 0},
		{"pipelined", "version\r\nget q/t=600000\r\ndelete q\r\n", version, "DELETED\r\n", 0},
		{"idle timeout", "get q/t=600000\r\n", "", "", time.Hour},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := start(t, tcp, func(m *memcache.Server, o *storage.Options) {
				m.IdleTimeout, o.Sync = tt.idleTimeout, storage.SyncNever
			})
			p, consumers := s.parked(), []*client{s.parked(), s.parked()} // on the producer's dispatcher, and on another
			before := goroutinesStarted()
			for i := range jobs {
				c := consumers[i%2]
				c.do(tt.ask, tt.before)
				s.awaitWaiters(1)
				p.do(fmt.Sprintf("set q 0 0 3\r\n%03d\r\n", i), "STORED\r\n")
				c.want(fmt.Sprintf("VALUE q/t=600000 0 3\r\n%03d\r\nEND\r\n%s", i, tt.behind))
			}
			if n := goroutinesStarted() - before; n > jobs/2 { // background work starts a few
				t.Errorf("%d jobs started %d goroutines", jobs, n)
			}
		})
	}
}

// Idle workers ask again and again, so a timeout must be as cheap as a delivery. Its timer needs one goroutine.
func TestTimedOutGetsStayOnTheirDispatcher(t *testing.T) {
	const gets = 100
	s := start(t, tcp, nil)
	workers := []*client{s.parked(), s.parked()} // a lone client would get a goroutine for busy polling
	before := goroutinesStarted()
	for i := range gets {
		workers[i%2].do("get q/t=5\r\nversion\r\n", "END\r\n"+version)
	}
	if n := goroutinesStarted() - before; n > gets*3/2 {
		t.Errorf("%d timeouts started %d goroutines", gets, n)
	}
}

// A wait begins only after the commands before it are committed. A message that becomes ready meanwhile ends it at once.
func TestMessageBeforeTheWaitBegins(t *testing.T) {
	disk := new(badDisk)
	s := start(t, tcp, func(_ *memcache.Server, o *storage.Options) { o.FS = disk })
	holder, c := s.parked(), s.parked()
	holder.do("set q 0 0 1\r\nx\r\nget q\r\n", "STORED\r\nVALUE q 0 1\r\nx\r\nEND\r\n")
	func() {
		disk.slow.Lock()
		defer disk.slow.Unlock()
		c.send("set other 0 0 1\r\ny\r\nget q/t=600000\r\n")
		eventually(t, "the set was not written", func() bool { return s.store.Stats().Items == 2 })
		holder.close()
		eventually(t, "the message was not released", func() bool { return s.queue("q").Reserved == 0 })
	}()
	c.want("STORED\r\nVALUE q/t=600000 0 1\r\nx\r\nEND\r\n")
}

// The timeout starts over when a dispatcher delivers the message.
func TestIdleTimeoutAppliesAfterAWait(t *testing.T) {
	const idle = 200 * time.Millisecond
	s := start(t, tcp, func(m *memcache.Server, _ *storage.Options) { m.IdleTimeout = idle })
	var c *client
	eventually(t, "every connection timed out before its get", func() bool {
		c = s.dial()
		c.send("version\r\nget q/t=600000\r\n")
		return c.line() != ""
	})
	s.awaitWaiters(1)
	time.Sleep(idle / 2)

	beforeDelivery := time.Now()
	session := s.store.NewSession()
	defer session.Close()
	if _, err := session.Enqueue([]byte("q"), storage.PutRequest{}); errors.Join(err, session.Commit()) != nil {
		t.Fatal("cannot enqueue")
	}
	c.want("VALUE q/t=600000 0 0\r\n\r\nEND\r\n")
	c.wantEnd()

	if took := time.Since(beforeDelivery); took < idle {
		t.Errorf("the connection closed %v after its job arrived, want at least %v", took, idle)
	}
}

func TestOnlyRunningCommandsCountAsBusy(t *testing.T) {
	s := start(t, tcp, nil)
	wantBusy := func(n int64) {
		t.Helper()
		eventually(t, fmt.Sprint("expected ", n, " busy connections"), func() bool { return s.Stats().Busy == n })
	}
	c, p := s.parked(), s.parked()
	c.send("get q/t=600000\r\n")
	s.awaitWaiters(1)
	wantBusy(1)
	p.do("set q 0 0 1\r\nx\r\n", "STORED\r\n")
	c.want("VALUE q/t=600000 0 1\r\nx\r\nEND\r\n")
	wantBusy(0)
}

// A client hangs up and its message arrives while its dispatcher is busy, which therefore learns of both at once.
func TestResumedGetNoticesHangUp(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1)) // one dispatcher
	work := make(chan func(), 1)
	s := start(t, tcp, func(m *memcache.Server, o *storage.Options) {
		o.Sync = storage.SyncNever
		m.ExtraStats = func(func(name, value string)) { (<-work)() }
	})
	c, busy := s.parked(), s.parked()
	c.send("get q/t=600000/lease=600\r\n")
	s.awaitWaiters(1)
	enqueued := make(chan error, 1)
	work <- func() {
		c.hangUp()
		session := s.store.NewSession()
		defer session.Close()
		_, err := session.Enqueue([]byte("q"), storage.PutRequest{})
		enqueued <- errors.Join(err, session.Commit())
	}
	busy.send("stats\r\n")
	if err := <-enqueued; err != nil {
		t.Fatal(err)
	}
	eventually(t, "the closed connection has kept the message", func() bool { return s.queue("q").Ready == 1 })
}
