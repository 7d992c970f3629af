package maintenance

import (
	"bytes"
	"io"
	"testing"

	"qserver/cmd/qserver/servertest"
	"qserver/e2e/support/golden"
	"qserver/storage/queue"
)

// batchesFile has a finished, a deleted and an unfinished batch.
func batchesFile(t *testing.T) string {
	return divergedFile(t, func(write func(queue.Op, string) uint64) {
		open := func(id uint64, name string) *queue.Batch {
			batch := &queue.Batch{ID: id, Queue: "mail", Name: name}
			batch.Callback.Body = []byte("finish")
			write(queue.Op{Kind: queue.KindBatch, Batch: id, Value: queue.AppendBatch(nil, batch)}, "")
			return batch
		}
		enqueue := func(id, batch uint64, role queue.BatchRole, fields queue.Fields) {
			op := queue.Op{Kind: queue.KindEnqueue, Queue: 1, ID: id, Batch: batch, BatchRole: role, More: &fields}
			write(op, "x")
		}

		finished := open(1, "first")
		open(2, "second")
		open(3, "third")

		enqueue(1, 1, 0, queue.Fields{Batch: 1})
		write(queue.Op{Kind: queue.KindBatch, Batch: 1, BatchState: queue.BatchClosed}, "")
		write(queue.Op{Kind: queue.KindRemove, Queue: 1, ID: 1, Reason: queue.Acked, Batch: 1}, "")
		finished.State = queue.BatchClosed
		finished.Acked = 1
		enqueue(2, 1, queue.BatchEnd, queue.Fields{BatchResult: new(finished.Status())})

		write(queue.Op{Kind: queue.KindBatch, Batch: 2, BatchRole: queue.BatchEnd}, "")
		enqueue(3, 3, 0, queue.Fields{Batch: 3})
		enqueue(4, 3, queue.BatchRetry, queue.Fields{Batch: 3})
		write(queue.Op{Kind: queue.KindBatch, Batch: 3, BatchState: queue.BatchAborted}, "")
	})
}

func TestUlogOutputOfBatches(t *testing.T) {
	path := batchesFile(t)
	for file, args := range map[string][]string{"ulog-batches.txt": {path}, "ulog-batches.json": {"-json", path}} {
		var out bytes.Buffer
		if err := runUlog(t.Context(), args, nil, &out, io.Discard); err != nil {
			t.Fatal(err)
		}
		golden.Equal(t, file, chainJSON.ReplaceAll(out.Bytes(), []byte(`"chain":SUM`)))
	}
}

func TestPutReportsDroppedBatches(t *testing.T) {
	s := servertest.Start(t, "-sync", "never")
	var out bytes.Buffer
	err := enqueueLeftovers(t.Context(), batchesFile(t), 0, false, target{address: s.Addr()}, &out)

	const want = `3 messages enqueued
2 enqueued outside any batch: no callback waits for these members
1 enqueued without a batch's result: the new master may also enqueue these callbacks
unfinished batch "mail:third" skipped: its callback will not be enqueued
`
	if err != nil || out.String() != want {
		t.Errorf("got %q, %v, want %q", &out, err, want)
	}
}
