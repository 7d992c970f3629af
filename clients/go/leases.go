package qserver

import (
	"sync"
	"time"
)

// maxTrackedJobs bounds the memory for jobs that the application lets expire, or settles through another client.
const maxTrackedJobs = 1 << 14

// leaseTracker keeps a connection that has moved to the leader open until the jobs that it reserved have ended.
// Otherwise the server would show their worker as gone. Any connection of the pool may carry a job's ack, so the
// tracker finds the one that reserved it by the receipt.
//
// Its methods lock mu themselves.
type leaseTracker struct {
	mu      sync.Mutex
	holders map[uint64]*holder // by receipt
	retired map[*conn]bool     // open, but no longer used
	closed  bool
}

// holder describes the jobs that one connection has reserved. The tracker's lock guards it.
type holder struct {
	jobs         int
	longestLease time.Duration
	closer       *time.Timer // closes the connection; nil unless that is retired
}

// add records that cn has reserved a job.
func (t *leaseTracker) add(cn *conn, receipt uint64, lease time.Duration) {
	if cn.onlyAddress {
		return
	}

	t.mu.Lock()
	defer t.mu.Unlock()

	// The holders of forgotten jobs never become empty, and therefore wait for their longest lease.
	if t.holders == nil || len(t.holders) == maxTrackedJobs {
		t.holders = make(map[uint64]*holder)
	}

	t.holders[receipt] = cn.holder
	cn.holder.jobs++
	cn.holder.cover(lease)
}

// extend records that a job has a new lease.
func (t *leaseTracker) extend(receipt uint64, lease time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if holder := t.holders[receipt]; holder != nil {
		holder.cover(lease)
	}
}

// cover keeps the connection open for a lease that starts now.
func (h *holder) cover(lease time.Duration) {
	h.longestLease = max(h.longestLease, lease+time.Second) // a lease is rounded up to seconds
	if h.closer != nil {
		h.closer.Reset(h.longestLease)
	}
}

// remove records that a job's reservation has ended. It closes a retired connection whose last job that was.
func (t *leaseTracker) remove(receipt uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()

	holder := t.holders[receipt]
	if holder == nil {
		return
	}

	delete(t.holders, receipt)
	holder.jobs--
	if holder.jobs == 0 && holder.closer != nil {
		holder.closer.Reset(0)
	}
}

// retire takes over a connection that has left the pool. It closes it as soon as it holds no job, or when all its
// leases must have expired.
func (t *leaseTracker) retire(cn *conn) {
	if !t.keepOpen(cn) {
		cn.socket.Close()
	}
}

// keepOpen schedules the closing of a connection that holds jobs. If it returns false, the caller must close it.
func (t *leaseTracker) keepOpen(cn *conn) bool {
	t.mu.Lock()
	defer t.mu.Unlock()

	if cn.holder.jobs == 0 || t.closed {
		return false
	}

	if t.retired == nil {
		t.retired = make(map[*conn]bool)
	}
	t.retired[cn] = true
	cn.holder.closer = time.AfterFunc(cn.holder.longestLease, func() { t.closeRetired(cn) })
	return true
}

// closeRetired closes and forgets a retired connection.
func (t *leaseTracker) closeRetired(cn *conn) {
	t.mu.Lock()
	cn.holder.closer = nil
	delete(t.retired, cn)
	t.mu.Unlock()

	cn.socket.Close()
}

// close closes the retired connections, and makes retire close any further ones at once.
func (t *leaseTracker) close() {
	t.mu.Lock()
	t.closed = true
	retired := t.retired
	t.retired = nil
	for cn := range retired {
		cn.holder.closer.Stop()
		cn.holder.closer = nil
	}
	t.mu.Unlock()

	for cn := range retired {
		cn.socket.Close()
	}
}
