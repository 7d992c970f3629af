package maintenance

import (
	"fmt"
	"strings"

	"qserver/storage/queue"
)

// batchJSON is what a record says about a batch, as qserver ulog prints it.
type batchJSON struct {
	ID     uint64           `json:"id"`
	Event  string           `json:"event,omitempty"` // opened, closed, aborted, deleted, finished or retry
	Name   string           `json:"name,omitempty"`  // if it is opened or has finished
	Result *batchResultJSON `json:"result,omitempty"`

	callback []byte // the body, if it is opened
}

type batchResultJSON struct {
	State   string `json:"state"`
	Done    int64  `json:"done"`
	Dead    int64  `json:"dead"`
	Removed int64  `json:"removed"`
}

// batchOf returns what op says about a batch, or nil if it concerns none.
func batchOf(op *queue.Op) *batchJSON {
	if op.Batch == 0 {
		return nil
	}

	batch := &batchJSON{ID: op.Batch}
	switch {
	case op.OpensBatch():
		opened, _ := queue.DecodeBatch(op.Value) // the record was read successfully, so its batch is valid
		batch.Event = "opened"
		batch.Name = opened.BatchName.String()
		batch.callback = opened.Callback.Body
	case op.More != nil && op.More.BatchResult != nil:
		result := op.More.BatchResult
		batch.Event = "finished"
		batch.Name = result.BatchName.String()
		batch.Result = &batchResultJSON{result.State.String(), result.Done, result.Dead, result.Removed}
	case op.BatchRole == queue.BatchEnd:
		batch.Event = "deleted"
	case op.BatchRole == queue.BatchRetry:
		batch.Event = "retry"
	case op.Kind == queue.KindBatch:
		batch.Event = op.BatchState.String()
	}
	return batch
}

// writeBatch writes what op says about a batch, as in " batch 12" for a member.
func writeBatch(line *strings.Builder, op *queue.Op) {
	batch := batchOf(op)
	if batch == nil {
		return
	}

	if op.Kind != queue.KindBatch { // whose line already has that word
		line.WriteString(" batch")
	}
	fmt.Fprintf(line, " %d", batch.ID)

	if batch.Name != "" {
		fmt.Fprintf(line, " %q", batch.Name)
	}
	if batch.Event != "" {
		line.WriteString(" " + batch.Event)
	}
	if result := batch.Result; result != nil {
		fmt.Fprintf(line, " (%s, %d done, %d dead, %d removed)", result.State, result.Done, result.Dead, result.Removed)
	}
	if op.OpensBatch() {
		fmt.Fprintf(line, " callback %d bytes %s", len(batch.callback), quotePrefix(batch.callback))
	}
}
