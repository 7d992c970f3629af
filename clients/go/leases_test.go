package qserver

import (
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"qserver/cmd/qserver/servertest"
)

// watchedSocket records that it was closed.
type watchedSocket struct {
	net.Conn
	closed atomic.Bool
}

func (s *watchedSocket) Close() error {
	s.closed.Store(true)
	return nil
}

func TestRetiredConnectionOutlivesItsLeases(t *testing.T) {
	for name, end := range map[string]func(*leaseTracker){
		"ack":    func(leases *leaseTracker) { leases.remove(2) },
		"expiry": func(*leaseTracker) { time.Sleep(2 * time.Second) },
		"Close":  (*leaseTracker).close,
	} {
		synctest.Test(t, func(t *testing.T) {
			var leases leaseTracker
			socket := new(watchedSocket)
			cn := &conn{socket: socket, holder: new(holder)}
			leases.add(cn, 1, time.Minute)
			leases.add(cn, 2, time.Minute)

			leases.retire(cn)
			leases.remove(1)
			leases.remove(1)
			leases.extend(2, time.Hour)
			time.Sleep(time.Hour)
			if socket.closed.Load() {
				t.Errorf("before the %s, the connection is closed, want it open", name)
			}

			end(&leases)
			synctest.Wait()
			if !socket.closed.Load() {
				t.Errorf("after the %s, the connection is open, want it closed", name)
			}
		})
	}
}

func TestMoveKeepsTheConnectionOfAReservedJob(t *testing.T) {
	addr := servertest.Start(t).Addr()
	follower := proxy(t, addr, func(string) bool { return true })
	c := connect(t, follower+patient)
	put(t, c, Message{Queue: "q"})
	old := c.pool.idle[0]
	old.onlyAddress = false // a second host in the URL would let load change the order
	job := take(t, c, "q")

	c.config.hosts = []string{addr}
	declareLeader(c, 0)
	wantError(t, c.Extend(t.Context(), job, time.Hour), nil)
	if got := c.pool.idle[0].address; got != addr {
		t.Errorf("the extension went to %s, want %s", got, addr)
	}
	_, err := old.roundTrip(t.Context(), request{line: "stats qserver"})
	wantError(t, err, nil)

	wantError(t, c.Ack(t.Context(), job), nil)
	_, err = old.r.ReadByte()
	wantError(t, err, net.ErrClosed)
}
