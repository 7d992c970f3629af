package queue

import "time"

// leaseLog tracks which leases the log has, and which it still lacks. A follower only collects them: its messages stay
// in their lanes until it leads.
type leaseLog struct {
	byMessageID map[uint64]*Lease // by message ID
	bytes       int64             // the memory of byMessageID
	clock       int64             // the last applied value of the lease clock

	// On a master:
	offset          time.Duration // the lease clock minus Index.leaseNow
	oldestUnchecked *Reservation  // the first one in Index.working that AgeLeases has not visited
	changedIDs      fifo[uint64]  // messages that need a lease record
	stopped         bool          // no more clock records
}

// bytes returns the approximate memory that l takes in leaseLog.byMessageID, or 0 if l is nil.
func (l *Lease) bytes() int64 {
	if l == nil {
		return 0
	}

	const fixedBytes = 200 // the struct and its map entry
	return fixedBytes + int64(len(l.Tag)) + l.Client.textBytes()
}

// leaseState is a reservation's part of the leaseLog.
type leaseState struct {
	oldEnough bool // it is old enough for its lease to be logged, or superseded
	changed   bool // it is in leaseLog.changedIDs
	logged    bool // its last staged record is a KindLease
	unsent    bool // its client can't have it yet
}

// Logged reports whether r would be restored after a crash.
func (r *Reservation) Logged() bool { return r.logState.logged }

// MarkSent records that r is being sent to its client. Only then may a leadership transfer pass its lease to the next
// master.
func (r *Reservation) MarkSent() { r.logState.unsent = false }

// leased reports whether r is a current reservation with a lease, on a readable message.
func (r *Reservation) leased() bool { return r.deadline != 0 && r.belongsInLog() }

// belongsInLog reports whether r should be logged once it is old enough, so that it survives a restart or failover.
func (r *Reservation) belongsInLog() bool {
	// A reservation whose job key a newer message has taken over (superseded) is logged even without a lease. Its
	// deadline is then in the past, so the next master ends it at once.
	hasLease := r.deadline != 0
	if !hasLease && !r.superseded {
		return false
	}

	return !r.quarantined && r.isCurrent()
}

// apply updates the logged leases and the lease clock from the log record op.
func (ll *leaseLog) apply(op *Op) {
	switch {
	case op.Kind == KindLease:
		lease, err := DecodeLease(op.ID, op.Value)
		if err != nil {
			return // cannot happen: DecodeHead has validated it
		}
		ll.add(lease)
		ll.clock = lease.Clock
	case op.Kind == KindLeaseClock:
		ll.clock = int64(op.ID) // this kind of record stores the clock, in ms, as its ID
	case ll.byMessageID != nil && op.Kind.EndsLease():
		ll.bytes -= ll.byMessageID[op.ID].bytes()
		delete(ll.byMessageID, op.ID)
		if len(ll.byMessageID) == 0 {
			ll.byMessageID = nil // maps don't shrink
		}
	}
}

// add remembers a logged lease, in place of any earlier one on the same message.
func (ll *leaseLog) add(lease *Lease) {
	if ll.byMessageID == nil {
		ll.byMessageID = make(map[uint64]*Lease)
	}

	previous := ll.byMessageID[lease.ID] // may be nil
	ll.bytes += lease.bytes() - previous.bytes()
	ll.byMessageID[lease.ID] = lease
}

// scheduleRecord requests a log record for a reservation whose lease has aged, changed or ended, if it needs one.
// ProposeLease later makes the record.
func (ll *leaseLog) scheduleRecord(reservation *Reservation) {
	state := &reservation.logState
	if !state.oldEnough || state.changed {
		return // too young to log, or already scheduled
	}
	if !state.logged && !reservation.belongsInLog() {
		return // there is no lease to log, and none to end
	}

	state.changed = true
	ll.changedIDs.push(reservation.Msg.ID)
}

// AgeLeases schedules log records for the leases that are at least age old, so that they survive a restart. It visits
// at most limit reservations, oldest first, and reports whether more are due.
func (ix *Index) AgeLeases(age time.Duration, limit int) (more bool) {
	log := &ix.leases.log
	for log.oldestUnchecked != nil {
		reservation := log.oldestUnchecked
		heldFor := max(0, ix.monotonicNow-reservation.since)
		if heldFor < age {
			break // the rest are younger still
		}
		limit--
		if limit < 0 {
			return true
		}

		log.oldestUnchecked = reservation.links[indexChain].next
		if !reservation.logState.oldEnough {
			reservation.logState.oldEnough = true
			log.scheduleRecord(reservation)
		}
	}

	return false
}

// LeaseChanges returns the number of lease changes that are waiting for ProposeLease to log them.
func (ix *Index) LeaseChanges() int { return ix.leases.log.changedIDs.len() }

// ProposeLease returns the record that logs the next changed lease, so that leases survive a restart or failover.
// LeaseChanges must be positive. The record describes the lease as it is now, so it is correct however long the change
// had to wait for room in the log.
func (ix *Index) ProposeLease() Op {
	id := ix.leases.log.changedIDs.pop()
	msg := ix.reservedByID[id]
	if msg == nil {
		return Op{Kind: KindLeaseEnd, ID: id}
	}

	// A reservation is logged once it is old enough (see AgeLeases), if it has a lease or a newer message replaces its
	// job (see Supersede). For any other, cancel the earlier lease that the log may have for the message.
	reservation := msg.reservation
	reservation.logState.changed = false
	reservation.logState.logged = reservation.logState.oldEnough && reservation.belongsInLog()
	if !reservation.logState.logged {
		return Op{Kind: KindLeaseEnd, ID: id}
	}

	return Op{Kind: KindLease, ID: id, Value: ix.encodeLeaseOf(msg)}
}

// encodeLeaseOf encodes the current lease on the reserved message msg for the log. The result has what the next master
// needs to find the message on disk and resume the lease. See Lease for the fields and their clock.
func (ix *Index) encodeLeaseOf(msg *Message) []byte {
	reservation := msg.reservation
	lease := Lease{
		Queue:     msg.queue.Num,
		Pri:       msg.Pri,
		Position:  msg.fields.position(),
		GroupHash: msg.fields.groupHash(),
		Due:       msg.Due,
		Receipt:   reservation.Receipt,
		Earlier:   reservation.Earlier(),
		Clock:     ix.leases.log.clockAt(ix.leaseNow),
		Deadline:  reservation.deadlineOn(ix.leases.log.offset),
		Taken:     max(0, ix.Since(reservation).UnixMilli()),
		Tag:       reservation.Tag,
		Client:    reservation.Client(),
	}

	const initialCapacity = 64
	buf := make([]byte, 0, initialCapacity)
	return AppendLease(buf, &lease)
}

// clockAt converts now, a value of Index.leaseNow, to milliseconds on the lease clock, which log records use.
func (ll *leaseLog) clockAt(now time.Duration) int64 { return max(0, now+ll.offset).Milliseconds() }

// deadlineOn returns r's deadline in milliseconds on the lease clock, which is offset ahead of Index.leaseNow.
func (r *Reservation) deadlineOn(offset time.Duration) int64 {
	const roundUp = time.Millisecond - 1 // so that the lease is never shortened
	deadline := r.deadline + offset
	return max(0, deadline+roundUp).Milliseconds()
}

// ProposeLeaseClock returns the record that logs the lease clock, if a lease depends on it and the logged value is at
// least age old.
func (ix *Index) ProposeLeaseClock(age time.Duration) (op Op, ok bool) {
	log := &ix.leases.log
	now := log.clockAt(ix.leaseNow)
	op = Op{Kind: KindLeaseClock, ID: uint64(now)} // this kind of record stores the clock as its ID

	clockInUse := !log.stopped && len(log.byMessageID) > 0
	isDue := now-log.clock >= age.Milliseconds()
	return op, clockInUse && isDue
}

// StopLeaseClock disables ProposeLeaseClock until the node leads again.
func (ix *Index) StopLeaseClock() { ix.leases.log.stopped = true }

// SupersedesLease reports whether the log still has an earlier lease on reservation's message.
func (ix *Index) SupersedesLease(reservation *Reservation) bool {
	if reservation.logState.logged {
		return false // its own lease has replaced any earlier one
	}

	return ix.leases.log.byMessageID[reservation.Msg.ID] != nil
}
