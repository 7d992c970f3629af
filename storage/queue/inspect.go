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
func (ix *Index) LaneNow(q *Queue, lane TreeLane, row *Row) (currentLane TreeLane, ok bool) {
	_, currentLane, ok = ix.reconcileRow(q, lane, row)
	return currentLane, ok
}

// reconcileRow checks a message that was read from disk against memory, which may be newer, and updates row's delivery
// history from there. lane shows whether row was stored as ready, delayed or dead.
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

// Reservations calls visit for the current reservations of q, in the order in which they were made, from the given
// receipt on, until visit returns false.
func (ix *Index) Reservations(q *Queue, fromReceipt uint64, visit func(reservation *Reservation) bool) {
	if q.consumers == nil {
		return
	}

	// The list has q's deliveries in progress (working). If the one with the given receipt is among them, start there.
	reservation := q.consumers.held.first
	if start := ix.receipts[fromReceipt]; start != nil {
		isInList := start.Msg.queue == q && start.working
		if isInList {
			reservation = start
		}
	}

	// Skip those that a pending record, such as a purge, has already made invalid.
	for ; reservation != nil; reservation = reservation.links[queueChain].next {
		if reservation.Receipt < fromReceipt || !reservation.isCurrent() {
			continue
		}
		if !visit(reservation) {
			return
		}
	}
}

// ReservationsOf returns the current reservations of q for the messages with these ids, in the order in which they were
// made.
func (ix *Index) ReservationsOf(q *Queue, ids map[uint64]bool) (found []*Reservation) {
	for id := range ids {
		reservation := ix.HeldMessage(q, id)
		if reservation != nil && reservation.working {
			found = append(found, reservation)
		}
	}

	slices.SortFunc(found, func(a, b *Reservation) int { return cmp.Compare(a.Receipt, b.Receipt) })
	return found
}

// Latest returns the last numbers given to a message (stamp) and to a delivery (receipt). Later messages and deliveries
// get greater ones.
func (ix *Index) Latest() (stamp, receipt uint64) { return ix.nextID - 1, ix.nextReceipt - 1 }

// Return releases the delivery with this receipt on behalf of an operator, without counting an attempt. A placeholder
// stays in the holder's list, so that the worker's next ack does not remove a different message. ok is false if the
// delivery has ended or the message is unreadable.
func (ix *Index) Return(q *Queue, receipt uint64) (ok bool) {
	reservation := ix.receipts[receipt]
	if reservation == nil || reservation.Msg.queue != q {
		return false
	}
	if !reservation.isCurrent() || reservation.quarantined {
		return false
	}

	ix.abandon(reservation, CauseOperator)
	return true
}

// HeldMessage returns the current reservation of the message of q with this id, or nil.
func (ix *Index) HeldMessage(q *Queue, id uint64) *Reservation {
	msg := ix.reservedByID[id]
	if msg == nil || msg.queue != q {
		return nil
	}
	if msg.reservation == nil || !msg.reservation.isCurrent() {
		return nil
	}

	return msg.reservation
}

// Since returns the wall-clock time at which the reservation was made.
func (ix *Index) Since(reservation *Reservation) time.Time {
	heldFor := ix.monotonicNow - reservation.since
	return time.UnixMilli(ix.now).Add(-heldFor)
}

// LeaseLeft returns the remaining time of reservation's lease, or 0 if it has no lease.
func (ix *Index) LeaseLeft(reservation *Reservation) time.Duration {
	if reservation.deadline == 0 {
		return 0
	}

	remaining := reservation.deadline - ix.leaseNow
	return max(time.Nanosecond, remaining) // 0 would mean no lease
}

// Client returns the client that made the reservation, or the zero value if it is unknown. Its session may have ended.
func (r *Reservation) Client() Client {
	if r.heldBack != nil {
		return *r.heldBack.client
	}
	if r.holder == nil || r.holder.Client == nil {
		return Client{}
	}
	return *r.holder.Client
}
