package qserver

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"
)

const (
	maxConns  = 64 // limits both the idle connections and the producers' concurrent calls
	maxFailed = 64 // endpoints that a pool remembers
)

// pool holds a client's idle connections, and tracks which servers to try first. Its methods lock mu themselves,
// except for clearFailureLocked.
type pool struct {
	turns chan struct{} // a semaphore, with an element for each running call of a producer

	mu             sync.Mutex // guards the rest
	idle           []*conn
	host           int        // index of the host to try first: the last that worked, or the next after a failure
	failed         []endpoint // endpoints that have failed, with the most recent last
	lastResponseAt time.Time  // when a producer's call last got its response
	closed         bool
}

// take removes and returns an idle connection, or nil if there is none. After close, it returns ErrClosed.
func (p *pool) take() (cn *conn, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.closed {
		return nil, ErrClosed
	}
	if len(p.idle) == 0 {
		return nil, nil
	}

	last := len(p.idle) - 1
	cn = p.idle[last]
	p.idle = p.idle[:last]
	return cn, nil
}

// keep returns a connection to the pool after a successful call, and makes its host the preferred one. If it
// returns false, the caller must close the connection.
func (p *pool) keep(cn *conn) bool {
	p.mu.Lock()
	defer p.mu.Unlock()

	full := len(p.idle) == maxConns
	if cn.broken || p.closed || full {
		return false
	}

	p.clearFailureLocked(cn.endpoint)
	p.host = cn.host
	p.idle = append(p.idle, cn)
	return true
}

// clearFailureLocked removes server from the failed endpoints. The caller holds p.mu.
func (p *pool) clearFailureLocked(server endpoint) {
	p.failed = slices.DeleteFunc(p.failed, func(other endpoint) bool { return other == server })
}

// firstHost returns the index of the host that a call should try first.
func (p *pool) firstHost() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.host
}

// sort orders a host's endpoints for connecting: those that have not failed come first, and the latest failure last.
func (p *pool) sort(endpoints []endpoint) {
	p.mu.Lock()
	defer p.mu.Unlock()

	slices.SortStableFunc(endpoints, func(a, b endpoint) int {
		// An endpoint that has not failed has the index -1.
		return slices.Index(p.failed, a) - slices.Index(p.failed, b)
	})
}

// deprioritize makes later rounds try the other servers before this one. hostCount is the number of hosts in the URL.
func (p *pool) deprioritize(server endpoint, hostCount int) {
	p.mu.Lock()
	defer p.mu.Unlock()

	p.clearFailureLocked(server)
	p.failed = append(p.failed, server)
	if len(p.failed) > maxFailed {
		p.failed = p.failed[1:] // forget the oldest failure
	}

	if p.host == server.host {
		p.host = (server.host + 1) % hostCount
	}
}

// hasIdle reports whether the callback `matches` selects an idle connection. The callback runs with p.mu held, so it
// must not call the pool.
func (p *pool) hasIdle(matches func(*conn) bool) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.ContainsFunc(p.idle, matches)
}

// closeIdle removes and closes the idle connections that the callback `matches` selects. The callback runs with p.mu
// held, so it must not call the pool.
func (p *pool) closeIdle(matches func(*conn) bool) {
	var closing []*conn

	p.mu.Lock()
	p.idle = slices.DeleteFunc(p.idle, func(cn *conn) bool {
		if !matches(cn) {
			return false
		}
		closing = append(closing, cn)
		return true
	})
	p.mu.Unlock()

	for _, cn := range closing {
		cn.socket.Close()
	}
}

// close closes all idle connections, and stops the pool from handing out or keeping any more.
func (p *pool) close() {
	p.mu.Lock()
	p.closed = true
	p.mu.Unlock()

	p.closeIdle(func(*conn) bool { return true })
}

// awaitTurn waits until fewer than maxConns producer calls are running. After a success, the caller must call endTurn.
//
// It fails with ErrUnavailable after waiting for limit, but each response to a running call restarts that clock.
// stalled is the clock's final reading.
func (p *pool) awaitTurn(ctx context.Context, limit time.Duration) (stalled time.Duration, err error) {
	select {
	case p.turns <- struct{}{}:
		return 0, nil
	default:
	}

	start := time.Now()
	for stalled < limit {
		select {
		case p.turns <- struct{}{}:
			return p.stalledSince(start), nil
		case <-ctx.Done():
			return 0, ctx.Err()
		case <-time.After(limit - stalled):
			stalled = p.stalledSince(start)
		}
	}

	return 0, fmt.Errorf("%w: all %d connections are waiting for it; nothing was sent", ErrUnavailable, maxConns)
}

// endTurn lets the next producer call run. answered means that this one got a final result.
func (p *pool) endTurn(answered bool) {
	if answered {
		p.noteResponse()
	}
	<-p.turns
}

// noteResponse records that a producer's call has just got its response, which restarts the timeout in awaitTurn.
func (p *pool) noteResponse() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.lastResponseAt = time.Now()
}

// stalledSince returns the time since start or since a producer's last response, whichever is shorter.
func (p *pool) stalledSince(start time.Time) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	return min(time.Since(start), time.Since(p.lastResponseAt))
}
