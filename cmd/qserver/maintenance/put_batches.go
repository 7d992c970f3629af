package maintenance

import (
	"fmt"
	"io"
	"maps"
	"slices"

	"qserver/storage/queue"
)

// droppedBatches is what qserver ulog -put leaves behind, because it enqueues only ordinary jobs.
type droppedBatches struct {
	unfinished         map[uint64]string // the names of the batches that the file opens and does not end, by ID
	members, callbacks int               // that were enqueued
}

// track notes whether a record of the file opens or ends a batch.
func (d *droppedBatches) track(op *queue.Op) {
	if op.OpensBatch() {
		d.unfinished[op.Batch] = batchOf(op).Name
	} else if op.BatchRole == queue.BatchEnd {
		delete(d.unfinished, op.Batch)
	}
}

// countEnqueued counts the message of op if it was a member or a callback.
func (d *droppedBatches) countEnqueued(op *queue.Op) {
	hasResult := op.More != nil && op.More.BatchResult != nil
	if hasResult || op.BatchRole == queue.BatchEnd {
		d.callbacks++
	} else if op.Batch != 0 {
		d.members++
	}
}

func (d *droppedBatches) printSummary(stdout io.Writer) {
	if d.members > 0 {
		fmt.Fprintf(stdout, "%d enqueued outside any batch: no callback waits for these members\n", d.members)
	}
	if d.callbacks > 0 {
		const text = "%d enqueued without a batch's result: the new master may also enqueue these callbacks\n"
		fmt.Fprintf(stdout, text, d.callbacks)
	}
	for _, id := range slices.Sorted(maps.Keys(d.unfinished)) {
		fmt.Fprintf(stdout, "unfinished batch %q skipped: its callback will not be enqueued\n", d.unfinished[id])
	}
}
