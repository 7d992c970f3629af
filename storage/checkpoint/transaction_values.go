package checkpoint

import (
	"qserver/storage/queue"
	"qserver/storage/schema"
)

// This file handles a batch's changes to settings, admin keys and recurring jobs.

// tableKey identifies a row of which a batch writes only the last value.
type tableKey struct {
	table int
	key   string
}

// writePendingValues queues a write for each changed setting, admin key and recurring job. An empty value deletes the
// row.
func (b *batch) writePendingValues() {
	for rowKey, value := range b.pendingValues {
		if len(value) == 0 {
			b.del(rowKey.table, []byte(rowKey.key))
		} else {
			b.put(rowKey.table, []byte(rowKey.key), value)
		}
	}
}

// advanceRecurringJob records in a recurring job's row that the job has run. op is the log record that enqueued the
// run's message. Its optional fields (op.More) name the job, and give the time of the next run.
func (b *batch) advanceRecurringJob(op *queue.Op) error {
	name := string(op.More.RecurringJob)
	nextRunAt := op.More.Next

	rowKey := tableKey{table: schema.RecurringJobs, key: name}
	value, err := b.currentValue(rowKey)
	if err != nil {
		return err
	}
	if len(value) == 0 {
		return nil // the recurring job has been removed
	}

	recurring, err := queue.DecodeRecurringJob(name, value)
	if err != nil {
		return err
	}

	// Store a copy of the recurring job that is moved forward by this run.
	ranAt := op.Enqueued
	messageID := op.ID
	afterRun := recurring.Moved(nextRunAt, ranAt, messageID)
	b.pendingValues[rowKey] = queue.AppendRecurringJob(nil, afterRun)

	// The new row, about as large as the old, stays in memory until the batch is written.
	b.memoryBytes += int64(len(value))
	return nil
}

// currentValue returns a row's value from the batch, or else from the tree. It is empty if the row is missing or
// deleted.
func (b *batch) currentValue(rowKey tableKey) ([]byte, error) {
	if value, changed := b.pendingValues[rowKey]; changed {
		return value, nil
	}

	value, _, err := b.tx.Get(rowKey.table, []byte(rowKey.key))
	return value, err
}
