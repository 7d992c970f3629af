package queue

import "slices"

// maxCanceled is how many canceled reservations the index remembers.
const maxCanceled = 4096

// canceledReceipts has the receipts of the latest reservations whose messages an operator has deleted. A worker drops
// such a job's retry, so a missing entry runs a job, but a wrong one loses it.
//
// A replica knows only the members of canceled batches: in the log, a superseded job's removal looks like any other
// cancellation.
type canceledReceipts struct {
	ring   []uint64
	oldest int
}

func (c *canceledReceipts) add(receipt uint64) {
	if len(c.ring) < maxCanceled {
		c.ring = append(c.ring, receipt)
		return
	}

	c.ring[c.oldest] = receipt
	c.oldest = (c.oldest + 1) % maxCanceled
}

func (c *canceledReceipts) bytes() int64 { return int64(cap(c.ring)) * 8 }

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
