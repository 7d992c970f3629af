package queue

import "time"

// Interrupt records that a server, not the client, is ending holder's session. CloseHolder then releases holder's
// unleased messages without counting an attempt. Its leases continue, but the client may never have received their
// messages, so they do not count an attempt either if they expire without a touch.
func (ix *Index) Interrupt(holder *Holder) {
	holder.interrupted = true
	for i := range holder.deliveryLists {
		for _, reservation := range holder.deliveryLists[i].items {
			reservation.excused = true
		}
	}
}

// SetExcused sets whether the lease with this receipt, if it still runs, may lapse untouched without counting an
// attempt.
func (ix *Index) SetExcused(receipt uint64, excused bool) {
	if reservation := ix.receipts[receipt]; reservation != nil {
		reservation.excused = excused
	}
}

// HoldsUnleased reports whether h holds a message without a lease that it reserved no later than at, on the monotonic
// clock.
func (h *Holder) HoldsUnleased(at time.Duration) bool {
	for i := range h.deliveryLists {
		for _, reservation := range h.deliveryLists[i].items {
			heldWithoutLease := reservation.isCurrent() && reservation.deadline == 0
			if heldWithoutLease && reservation.since <= at {
				return true
			}
		}
	}
	return false
}

// EndCurrentWaits ends every wait without a result. Later waits are not affected.
func (ix *Index) EndCurrentWaits() { ix.endCurrentWaits() }
