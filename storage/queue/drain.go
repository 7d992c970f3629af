package queue

import "time"

// Interrupt records that a server, not the client, is ending h's session. CloseHolder then releases h's unleased
// messages without counting an attempt. Its leases continue, but the client may never have received their messages, so
// they do not count an attempt either if they expire without a touch.
func (ix *Index) Interrupt(h *Holder) {
	h.interrupted = true
	for i := range h.deliveryLists {
		for _, r := range h.deliveryLists[i].items {
			r.excused = true
		}
	}
}

// SetExcused sets whether the lease with this receipt, if it still runs, may lapse untouched without counting an
// attempt.
func (ix *Index) SetExcused(receipt uint64, excused bool) {
	if r := ix.receipts[receipt]; r != nil {
		r.excused = excused
	}
}

// HoldsUnleased reports whether h holds a message without a lease that it reserved no later than at, on the monotonic
// clock.
func (h *Holder) HoldsUnleased(at time.Duration) bool {
	for i := range h.deliveryLists {
		for _, r := range h.deliveryLists[i].items {
			if r.isCurrent() && r.deadline == 0 && r.since <= at {
				return true
			}
		}
	}
	return false
}

// EndCurrentWaits ends every wait without a result. Later waits are not affected.
func (ix *Index) EndCurrentWaits() { ix.endWaits() }
