package storage

import (
	"time"

	"qserver/storage/queue"
)

// A graceful shutdown stops deliveries and then waits for acks. Unlike a session's other methods, those in this file
// may be called from any goroutine.

// EndWaits stops deliveries to this session. Its current blocking get, if any, and all later gets end without a
// message.
func (sess *Session) EndWaits() {
	sess.store.lockIndex()
	defer sess.store.unlockIndex()

	sess.draining = true
	if sess.waiter != nil {
		sess.store.ix.Refuse(sess.waiter) // wakes the blocked get with no result
	}
}

// HoldsUnleased reports whether the session holds a message without a lease that it reserved no later than the given
// time.
func (sess *Session) HoldsUnleased(at time.Time) bool {
	sess.store.indexMu.Lock()
	defer sess.store.indexMu.Unlock()

	sinceStart := at.Sub(sess.store.start) // the index measures time from the store's start
	return sess.holder.HoldsUnleased(sinceStart)
}

// Interrupt marks the session as ended by a server, not by its client. Call it before Close. Its deliveries then count
// no attempt, including leases that later expire without having been touched.
func (sess *Session) Interrupt() {
	sess.store.indexMu.Lock()
	defer sess.store.indexMu.Unlock()
	sess.store.ix.Interrupt(&sess.holder)
}

// Excuse keeps leased jobs from using up an attempt when the response that carries them may get lost, for example in a
// node that forwards it. If such a lease expires without having been touched, no attempt is counted.
//
// Call confirm once that risk has passed, to count attempts again. It may be called after Close.
func (sess *Session) Excuse(deliveries []Delivery) (confirm func()) {
	s := sess.store
	receipts := make([]uint64, len(deliveries))
	for i := range deliveries {
		receipts[i] = deliveries[i].Receipt
	}

	setExcused := func(excused bool) {
		s.indexMu.Lock()
		defer s.indexMu.Unlock()
		for _, receipt := range receipts {
			s.ix.SetExcused(receipt, excused)
		}
	}

	setExcused(true)
	return func() { setExcused(false) }
}

// DeliverOnlyLeased makes queues look empty from now on, unless the get or the queue's settings specify a lease.
// Current waits end without a message.
func (s *Store) DeliverOnlyLeased() {
	s.lockIndex()
	defer s.unlockIndex()

	s.onlyLeased = true
	s.ix.EndCurrentWaits()
}

// refusedByShutdownLocked reports whether a get must come back empty because the server is shutting down. After
// Session.EndWaits, that applies to all gets of the session. q is nil if the queue does not exist yet.
//
// After DeliverOnlyLeased, a get must either remove its message or lease it. Any other delivery would end with its
// connection, so the shutdown would have to wait for its ack.
func (sess *Session) refusedByShutdownLocked(q *queue.Queue, opts ReserveOptions) bool {
	if sess.draining {
		return true
	}
	if !sess.store.onlyLeased || opts.Remove {
		return false
	}

	if clientChoseLease := !opts.Unasked; clientChoseLease {
		return opts.Lease <= 0
	}

	// The queue's settings decide whether there is a lease.
	if q == nil {
		return true
	}
	rules := sess.store.ix.RulesOf(q)
	return rules == nil || rules.Lease <= 0
}
