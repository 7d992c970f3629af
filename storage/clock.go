package storage

import (
	"slices"
	"time"

	"qserver/internal/wallclock"
	"qserver/storage/queue"
)

// clockOf returns the clock of a cluster's node, or a new one for a master or slave.
func clockOf(opts *Options) *wallclock.Clock {
	if opts.Consensus != nil {
		return opts.Consensus.Clock()
	}

	clock := new(wallclock.Clock)
	clock.Shift(opts.clockShift) // zero, unless a test simulates a wrong system clock

	if isSlave := opts.Master != ""; isSlave {
		clock.Follow() // take the time from the master
	}
	return clock
}

// Clock returns the clock behind Now. Package replication passes the master's time to it.
func (s *Store) Clock() *wallclock.Clock { return s.wall }

// useMastersClock makes the clock follow the new master's time when this server becomes a slave.
func (s *Store) useMastersClock() {
	if s.opts.Consensus != nil {
		return // a cluster's node keeps the majority's time in either role
	}

	// Continue from this server's own time until it hears from the new master.
	now := s.Now()
	s.wall.Follow()
	s.wall.NoteRecord(now)
}

// useOwnClock switches from the master's time to the system clock when this server is promoted. It makes a first batch
// of overdue messages ready before any client can look for them. The caller must not hold the index lock.
func (s *Store) useOwnClock() {
	if s.opts.Consensus != nil {
		return // a cluster's node keeps the majority's time in either role
	}

	s.wall.TrustSystem()

	// If the server was not a slave, Start runs the first batch.
	if wasSlave := s.Master() != ""; wasSlave {
		const logFull = false
		s.timekeeper.runDue(logFull)
	}
}

// noteMastersTime passes the time of the last enqueue among a master's records to the clock.
func (s *Store) noteMastersTime(ops []queue.Op) {
	for i := range slices.Backward(ops) {
		if op := &ops[i]; op.Kind == queue.KindEnqueue {
			s.wall.NoteRecord(time.UnixMilli(op.Enqueued))
			return
		}
	}
}

// Now returns the time from which to compute deadlines such as PutRequest.Expire. It is the system's, except on a node
// whose clock differs from the majority of its cluster, and on a slave whose clock is ahead of its master's.
func (s *Store) Now() time.Time { return s.wall.Now() }

// Now returns the store's current time, from which to compute deadlines. See Store.Now.
func (sess *Session) Now() time.Time { return sess.store.Now() }

// expiryLocked returns the Unix ms to store for an expiry time. While the clock is not trusted, it adds a margin to
// future times, in case the clock is behind.
func (cm *committer) expiryLocked(expiry time.Time) int64 {
	if cm.ix.ExpirySuspended() && expiry.After(cm.wall.Now()) {
		expiry = expiry.Add(cm.wall.ExpiryMargin())
	}
	return expiry.UnixMilli()
}

// clock returns the wall time in Unix ms, for stored times, and the monotonic time since the store was opened, for
// durations. It needs no lock.
func (cm *committer) clock() (unixMS int64, sinceOpen time.Duration) {
	systemTime := time.Now()
	wall, _ := cm.wall.Read(systemTime)
	return wall.UnixMilli(), systemTime.Sub(cm.start)
}
