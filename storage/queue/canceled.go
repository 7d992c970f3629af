package queue

import "slices"

// maxRecentReceipts is how many receipts a recentReceipts remembers.
const maxRecentReceipts = 4096

// recentReceipts has the receipts of the latest reservations that have ended in one way: canceled, or retried in place.
// A worker sends no copy of such a job, so a missing entry runs a job, but a wrong one loses it.
//
// Of the canceled ones, a replica knows only the members of batches: in the log, a superseded job's removal looks like
// any other cancellation.
type recentReceipts struct {
	ring   []uint64
	oldest int
}

func (c *recentReceipts) add(receipt uint64) {
	if len(c.ring) < maxRecentReceipts {
		c.ring = append(c.ring, receipt)
		return
	}

	c.ring[c.oldest] = receipt
	c.oldest = (c.oldest + 1) % maxRecentReceipts
}

func (c *recentReceipts) bytes() int64 { return int64(cap(c.ring)) * 8 }

// noteCanceledLease remembers the receipt of a logged lease if op, another master's record, removes its message with a
// canceled batch.
func (ix *Index) noteCanceledLease(op *Op) {
	isDeletion := op.Kind == KindRemove && op.Reason == Deleted
	if !isDeletion || op.proposedLocally() || !ix.batches.cancels(op.Batch, op.Queue) {
		return
	}

	if lease := ix.leases.log.byMessageID[op.ID]; lease != nil {
		ix.canceled.add(lease.Receipt)
	}
}

// WasCanceled reports whether the reservation with this receipt is known to have been canceled. The record of that
// cancellation may only be staged.
func (ix *Index) WasCanceled(receipt uint64) bool {
	if current := ix.receipts[receipt]; current != nil && current.isCurrent() {
		return ix.IsCanceledMember(current.Msg)
	}
	return slices.Contains(ix.canceled.ring, receipt)
}
