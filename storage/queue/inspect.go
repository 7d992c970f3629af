package queue

import (
	"cmp"
	"slices"
	"time"
)

// This file lets operators inspect messages and reservations without reserving anything.

// LaneNow returns the current lane of a message that was read as row from the given lane of the tree. ok is false if
// the message is reserved or gone, or if the row is outdated. It updates row with the delivery count and first delivery
// time from memory.
func (ix *Index) LaneNow(q *Queue, lane TreeLane, row *Row) (now TreeLane, ok bool) {
	_, now, ok = ix.reconcileRow(q, lane, row)
	return now, ok
}

// reconcileRow checks a message that was read from disk against memory, which may be newer, and updates row's delivery
// history from there. lane says whether row was stored as ready, delayed or dead.
//
// msg is the message if it is in memory, and currentLane says which of the three it is now. ok is false if the row is
// outdated, or if the message is purged, reserved, or about to be moved or removed.
func (ix *Index) reconcileRow(q *Queue, lane TreeLane, row *Row) (msg *Message, currentLane TreeLane, ok bool) {
	if ix.memory.isStaleOnDisk(row.ID) {
		return nil, lane, false
	}
	if lane == LaneDead { // dead letters are neither purged nor kept in memory
		return nil, lane, true
	}
	if q.isPurged(row.Stamp()) {
		return nil, lane, false
	}

	msg = ix.findInMemory(q, row.address(), row.Due, row.ID)
	if msg == nil { // the row is the only copy
		return nil, lane, true
	}
	if msg.BodyLSN > ix.lsn { // a record with a new body is still being written
		return msg, lane, false
	}

	row.copyDeliveryHistory(msg)
	switch msg.state {
	case Ready:
		return msg, LaneReady, true
	case Delayed:
		return msg, LaneDelayed, true
	default:
		return msg, lane, false
	}
}

// copyDeliveryHistory gives r the delivery count of msg, and the time of its first delivery.
func (r *Row) copyDeliveryHistory(msg *Message) {
	r.Deliveries = msg.Deliveries
	if msg.firstDeliveredAt != 0 {
		r.More = r.More.With(&Fields{First: msg.firstDelivery()})
	}
}

// Row converts m to a row of the tree. The body is included if it is in memory.
func (m *Message) Row() Row {
	return Row{
		ID:         m.ID,
		Queue:      m.queue.Num,
		Pri:        m.Pri,
		Flags:      m.Flags,
		Size:       m.Size,
		Deliveries: m.Deliveries,
		Enqueued:   m.Enqueued,
		Due:        m.Due,
		Expire:     m.Expire,
		Body:       m.Body,
		More:       m.fields,
	}
}

// Reservations calls use for the current reservations of q, in the order in which they were made, from the given
// receipt on, until use returns false.
func (ix *Index) Reservations(q *Queue, from uint64, use func(r *Reservation) bool) {
	if q.consumers == nil {
		return
	}

	// The list has q's deliveries in progress (working). If the one with the given receipt is among them, start there.
	r := q.consumers.held.first
	if start := ix.receipts[from]; start != nil && start.Msg.queue == q && start.working {
		r = start
	}

	// Skip those that a pending record, such as a purge, has already made invalid.
	for ; r != nil; r = r.links[queueChain].next {
		if r.Receipt >= from && r.isCurrent() && !use(r) {
			return
		}
	}
}

// ReservationsOf returns the current reservations of q for the messages with these ids, in the order in which they were
// made.
func (ix *Index) ReservationsOf(q *Queue, ids map[uint64]bool) (found []*Reservation) {
	for id := range ids {
		if r := ix.HeldMessage(q, id); r != nil && r.working {
			found = append(found, r)
		}
	}
	slices.SortFunc(found, func(a, b *Reservation) int { return cmp.Compare(a.Receipt, b.Receipt) })
	return found
}

// Latest returns the last stamp and the last receipt so far: messages and deliveries that come later have greater ones.
func (ix *Index) Latest() (stamp, receipt uint64) { return ix.nextID - 1, ix.nextReceipt - 1 }

// Return releases the delivery with this receipt on behalf of an operator, without counting an attempt. A placeholder
// stays in the holder's list, so that the worker's next ack does not remove a different message. ok is false if the
// delivery has ended or the message is unreadable.
func (ix *Index) Return(q *Queue, receipt uint64) (ok bool) {
	r := ix.receipts[receipt]
	if r == nil || r.Msg.queue != q || !r.isCurrent() || r.quarantined {
		return false
	}
	ix.abandon(r, CauseOperator)
	return true
}

// HeldMessage returns the current reservation of the message of q with this id, or nil.
func (ix *Index) HeldMessage(q *Queue, id uint64) *Reservation {
	if m := ix.reservedByID[id]; m != nil && m.queue == q && m.reservation != nil && m.reservation.isCurrent() {
		return m.reservation
	}
	return nil
}

// Since is when r was made.
func (ix *Index) Since(r *Reservation) time.Time {
	return time.UnixMilli(ix.now).Add(r.since - ix.monotonicNow)
}

// LeaseLeft returns the remaining time of r's lease, or 0 if it has no lease.
func (ix *Index) LeaseLeft(r *Reservation) time.Duration {
	if r.deadline == 0 {
		return 0
	}
	return max(1, r.deadline-ix.leaseNow)
}

// Client returns the client that made the reservation, or the zero value if it is unknown. Its session may have ended.
func (r *Reservation) Client() Client {
	if r.holder == nil || r.holder.Client == nil {
		return Client{}
	}
	return *r.holder.Client
}
