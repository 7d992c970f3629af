package checkpoint

import (
	"bytes"

	"qserver/storage/queue"
	"qserver/storage/schema"
	"qserver/storage/tree"
)

// leaseClockID identifies the row of the table Leases that holds the lease clock.
const leaseClockID = 0

// leaseChanges are a batch's changes to the table Leases.
type leaseChanges struct {
	treeHasLeases bool              // the tree has leases
	rows          map[uint64][]byte // by message ID; nil: deleted
}

// initLeaseChanges initializes b.leases. It notes whether the tree has any lease, so that acks need no lookup if it has
// none.
func (b *batch) initLeaseChanges() error {
	b.leases = leaseChanges{rows: make(map[uint64][]byte)}

	// Besides the leases, the table has one row for the lease clock, unless a repair has dropped it. A single row
	// can therefore be either.
	leaseCount, err := b.tx.Count(schema.Leases, nil)
	if leaseCount == 1 {
		if _, isClock, _ := b.tx.Get(schema.Leases, schema.LeaseKey(leaseClockID)); isClock {
			leaseCount = 0
		}
	}

	b.leases.treeHasLeases = leaseCount > 0
	return err
}

// applyToLeases notes in the batch the lease that op stores or ends, if any.
func (b *batch) applyToLeases(op *queue.Op) error {
	switch {
	case op.Kind == queue.KindLease:
		lease, err := queue.DecodeLease(op.ID, op.Value)
		if err != nil {
			return err
		}

		b.leases.rows[op.ID] = bytes.Clone(op.Value)
		b.leases.setClock(lease.Clock)
	case op.Kind == queue.KindLeaseClock: // op.ID is the clock's value
		b.leases.setClock(int64(op.ID))
	case op.Kind.EndsLease():
		b.endLease(op)
	}
	return nil
}

// setClock replaces the row leaseClockID, which keeps the latest value of the clock on which deadlines are measured.
func (c *leaseChanges) setClock(clock int64) {
	buf := c.rows[leaseClockID][:0] // reuses the previous value's memory
	c.rows[leaseClockID] = queue.AppendLease(buf, &queue.Lease{Clock: clock})
}

// endLease drops the lease of op's message, whether it is in the batch or in the tree.
func (b *batch) endLease(op *queue.Op) {
	delete(b.leases.rows, op.ID)

	// Most messages have no stored lease, so avoid the lookup where possible. A message that this batch has enqueued
	// cannot have one in the tree yet. KindLeaseEnd exists only to end a logged lease, so its ID is not checked.
	mayPredateBatch := op.ID < b.firstNewID || op.Kind == queue.KindLeaseEnd
	if !b.leases.treeHasLeases || !mayPredateBatch {
		return
	}

	// Get reports a corrupt row as found, along with an error that does not matter for deleting it.
	if _, inTree, _ := b.tx.Get(schema.Leases, schema.LeaseKey(op.ID)); inTree {
		b.leases.rows[op.ID] = nil // deletes the stored row, even a corrupt one
	}
}

// writeLeases turns the batch's lease changes into writes to the tree. A nil value marks a lease that has ended.
func (b *batch) writeLeases() {
	for id, value := range b.leases.rows {
		if value == nil {
			b.del(schema.Leases, schema.LeaseKey(id))
		} else {
			b.put(schema.Leases, schema.LeaseKey(id), value)
		}
	}
}

// restoreLeases adds the intact leases to ix. A corrupt one costs a redelivery.
func (f *File) restoreLeases(view *tree.View, ix *queue.Index) error {
	return view.ScanIntact(schema.Leases, nil, nil, func(key, value []byte) error {
		lease, err := schema.DecodeLease(key, value)
		if err != nil {
			return f.corruptError("lease row", err)
		}

		ix.RestoreLease(lease)
		return nil
	}, f.logCorrupt)
}

// LeasedRows looks up the messages of leases. The result has an entry for each message ID, even after an error.
func (f *File) LeasedRows(leases []*queue.Lease) (map[uint64]queue.LeasedRow, error) {
	rows := make(map[uint64]queue.LeasedRow, len(leases))
	for _, lease := range leases {
		rows[lease.ID] = queue.LeasedRow{}
	}

	err := f.View(func(view *tree.View) (err error) {
		for _, lease := range leases {
			order := queue.OrderOf(lease.GroupHash, lease.Pri)
			keys := schema.PossibleKeys(lease.Queue, order, lease.Position, lease.Due, lease.ID)

			rows[lease.ID], err = f.firstIntactRow(view, keys)
			if err != nil {
				return err
			}
		}
		return nil
	})
	return rows, err
}

// RowsOf looks up the message of each record in ops, without its body. Element i of the result belongs to ops[i], and
// has a nil Row if the message is missing or corrupt. It needs no lock.
func (f *File) RowsOf(ops []*queue.Op) ([]queue.LeasedRow, error) {
	rows := make([]queue.LeasedRow, len(ops))
	err := f.View(func(view *tree.View) (err error) {
		for i, op := range ops {
			// A message with a due time may be stored as delayed or as ready, under different keys.
			rows[i], err = f.firstIntactRow(view, possibleKeys(op))
			if err != nil {
				return err
			}
		}
		return nil
	})
	return rows, err
}

// firstIntactRow returns the first intact message under one of keys, without its body. Row is nil if there is none.
func (f *File) firstIntactRow(view *tree.View, keys [][]byte) (queue.LeasedRow, error) {
	for _, key := range keys {
		value, found, err := view.Get(schema.Messages, key)
		if err != nil {
			if err := f.ignoreCorruption(err); err != nil {
				return queue.LeasedRow{}, err
			}
			continue // the message may be intact under another key
		}
		if !found {
			continue
		}

		row, err := schema.DecodeMessage(key, value)
		if err != nil {
			if err := f.ignoreCorruption(err); err != nil {
				return queue.LeasedRow{}, err
			}
			continue
		}

		row.Body = nil
		return queue.LeasedRow{Row: &row, Lane: schema.LaneOf(key)}, nil
	}

	return queue.LeasedRow{}, nil
}
