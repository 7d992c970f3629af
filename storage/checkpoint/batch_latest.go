package checkpoint

import (
	"qserver/storage/queue"
	"qserver/storage/schema"
)

// This file handles a batch's changes to settings, admin keys and schedules.

// latestKey identifies a row of which a batch writes only the last value.
type latestKey struct {
	table int
	key   string
}

func (b *batch) writeLatest() {
	for k, value := range b.latest {
		if len(value) == 0 {
			b.del(k.table, []byte(k.key))
		} else {
			b.put(k.table, []byte(k.key), value)
		}
	}
}

// advanceSchedule records in the row of op's recurring job that it has enqueued a message, and when it runs next.
func (b *batch) advanceSchedule(op *queue.Op) error {
	k := latestKey{schema.Schedules, string(op.More.Schedule)}
	value, err := b.latestValue(k)
	if err != nil {
		return err
	}
	if len(value) == 0 {
		return nil // the recurring job has been removed
	}

	schedule, err := queue.DecodeSchedule(k.key, value)
	if err != nil {
		return err
	}
	advanced := schedule.Moved(op.More.Next, op.Enqueued, op.ID)
	b.latest[k] = queue.AppendSchedule(nil, advanced)

	// The new row, about as large as the old, stays in memory until it is written, so it counts toward the batch's limit.
	b.heldBytes += int64(len(value))
	return nil
}

// latestValue returns a row's value from the batch, or else from the tree. It is empty if the row is missing or deleted.
func (b *batch) latestValue(k latestKey) ([]byte, error) {
	if value, changed := b.latest[k]; changed {
		return value, nil
	}
	value, _, err := b.tx.Get(k.table, []byte(k.key))
	return value, err
}
