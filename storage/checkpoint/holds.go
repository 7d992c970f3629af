package checkpoint

import (
	"qserver/storage/queue"
	"qserver/storage/schema"
	"qserver/storage/tree"
)

// putHold writes the hold of the message under key, if it has one. A hold records that a delayed retry keeps the
// slot of its ordered message group.
func (b *batch) putHold(key []byte, row *queue.Row) {
	if !schema.HasHold(key, row) {
		return
	}

	holdKey := b.idKey(row)
	slab := schema.AppendHold(b.reserveSmallSlab(), row)
	b.put(schema.Holds, holdKey, b.takeAppended(slab))
}

// deleteHold deletes the hold (see putHold) of the message under key, if it has one.
func (b *batch) deleteHold(key []byte, row *queue.Row) {
	// A row without an enqueue time stands in for a corrupt one. Its fields are unknown, so assume that it has a hold
	// if it is delayed.
	fieldsUnknown := row.Enqueued == unknownEnqueueTime
	mayHaveHold := fieldsUnknown && schema.LaneOf(key) == queue.LaneDelayed

	if schema.HasHold(key, row) || mayHaveHold {
		b.del(schema.Holds, b.idKey(row))
	}
}

// Holds returns the intact holds of all queues. A corrupt one lets the next message of its group overtake a retry.
// Holds needs no lock.
func (f *File) Holds() (holds []queue.Hold, err error) {
	err = f.View(func(view *tree.View) error {
		return f.eachHold(view, func(hold queue.Hold) { holds = append(holds, hold) })
	})
	return holds, err
}

// eachHold calls visit for each stored hold, which is a delayed retry that blocks its ordered message group.
func (f *File) eachHold(view *tree.View, visit func(queue.Hold)) error {
	return view.ScanIntact(schema.Holds, nil, nil, func(key, value []byte) error {
		hold, err := schema.DecodeHold(key, value)
		if err != nil {
			return f.corruptError("hold row", err)
		}

		visit(hold)
		return nil
	}, f.logCorrupt)
}
