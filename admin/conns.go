package admin

import (
	"crypto/tls"
	"net"
	"net/http"
	"sync"
	"time"
)

// connTable tracks the open connections. Above the limit, each new connection evicts the one whose state has been
// unchanged the longest, so that idle connections cannot lock out others, such as health checks.
type connTable struct {
	limit int
	mu    sync.Mutex             // guards open
	open  map[net.Conn]time.Time // when each connection last changed state
}

// track records a connection's new state, and closes the connection that this evicts, if any. net/http calls it from
// many goroutines, as the http.Server.ConnState callback. The caller must not hold t.mu, which recordState takes.
func (t *connTable) track(conn net.Conn, state http.ConnState) {
	evicted := t.recordState(conn, state)
	if evicted == nil {
		return
	}

	if tlsConn, ok := evicted.(*tls.Conn); ok {
		evicted = tlsConn.NetConn() // tls.Conn.Close may block on the peer
	}
	evicted.Close()
}

// recordState records a state change of conn. It returns the connection that the caller must close to stay within the
// limit, or nil. It takes t.mu, and has already removed the returned connection from the table.
func (t *connTable) recordState(conn net.Conn, state http.ConnState) (oldest net.Conn) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if state == http.StateClosed || state == http.StateHijacked {
		delete(t.open, conn)
		return nil
	}

	if t.open == nil {
		t.open = make(map[net.Conn]time.Time)
	}
	if _, known := t.open[conn]; !known && state != http.StateNew {
		return nil // it has already been evicted
	}
	t.open[conn] = time.Now()

	if len(t.open) <= t.limit {
		return nil
	}

	oldest = t.oldestExceptLocked(conn)
	delete(t.open, oldest)
	return oldest
}

// oldestExceptLocked returns the connection other than conn whose state has been unchanged for longest.
func (t *connTable) oldestExceptLocked(conn net.Conn) (oldest net.Conn) {
	for other, changedAt := range t.open {
		if other == conn {
			continue
		}
		if oldest == nil || changedAt.Before(t.open[oldest]) {
			oldest = other
		}
	}
	return oldest
}

func (t *connTable) count() int64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return int64(len(t.open))
}

// Connections returns the number of open HTTP connections.
func (s *Server) Connections() int64 { return s.conns.count() }
