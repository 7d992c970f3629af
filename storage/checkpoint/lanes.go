package checkpoint

import (
	"qserver/storage/queue"
	"qserver/storage/schema"
	"qserver/storage/tree"
)

// LiveQueues returns the queues that have live messages, by number.
func (f *File) LiveQueues() (map[uint32]queue.QueueRow, error) {
	rows := make(map[uint32]queue.QueueRow)
	return rows, f.View(func(v *tree.View) error {
		return v.Scan(schema.Queues, nil, nil, func(key, value []byte) error {
			r, err := schema.DecodeQueue(key, value)
			if err != nil {
				return f.corruptError("queue row", err)
			}
			err = f.readLanes(v, &r)
			if r.Totals.Live > 0 {
				rows[r.Num] = r.QueueRow
			}
			return err
		})
	})
}

// readLanes sets the fields of r that are derived from its messages.
func (f *File) readLanes(v *tree.View, r *schema.Queue) (err error) {
	if r.Totals.Live == 0 {
		return nil
	}
	if r.Delayed, err = f.countDelayed(v, r); err == nil {
		r.Since, err = f.oldestSince(v, r)
	}
	if err == nil && r.Totals.Live > r.Delayed {
		r.Grouped, err = f.mayHaveGroups(v, r.Num)
	}
	if err == nil && r.Delayed > 0 {
		r.FirstDue, err = f.firstDue(v, r.Num)
	}
	return err
}

// firstDue returns the earliest due time of a queue's delayed messages, or 0 if it has none. A deleted one counts,
// because skipping those can take long.
func (f *File) firstDue(v *tree.View, queueNum uint32) (at int64, err error) {
	from, to := laneStart(queueNum, queue.LaneDelayed), laneEnd(queueNum, queue.LaneDelayed)
	err = f.visitFirstKey(v, from, to, func(key []byte) {
		due, _, _ := schema.DecodeMessageKey(key) // ReadDelayed reports an invalid key
		at = int64(due)
	})
	return at, err
}

// visitFirstKey calls visit with the first message key in [from, to), if any, whether its row is live or deleted.
func (f *File) visitFirstKey(v *tree.View, from, to []byte, visit func(key []byte)) error {
	onLive := func(key, _ []byte) error {
		visit(key)
		return tree.ErrStop
	}
	onDeleted := func(key []byte, _ int) error {
		visit(key)
		return tree.ErrStop
	}
	return v.ScanWithDeleted(schema.Messages, from, to, onLive, onDeleted, f.logCorrupt)
}
