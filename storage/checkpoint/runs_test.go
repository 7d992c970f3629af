package checkpoint_test

import (
	"fmt"
	"testing"

	"qserver/e2e/support/testmode"
	"qserver/storage/checkpoint"
	"qserver/storage/queue"
	"qserver/storage/schema"
	"qserver/storage/tree"
)

// The rows are the same however small the sorted runs are, and whenever they become so.
func TestSortedRunsGiveTheSameTree(t *testing.T) {
	h := newHistory(t, 11, testmode.Size(1500, 300))
	want := rows(t, checkpointOf(t, h, h.lsn))
	for _, records := range []uint64{3, 40} {
		for _, stressFrom := range []uint64{0, h.lsn / 2} {
			t.Run(fmt.Sprintf("records=%d,from=%d", records, stressFrom), func(t *testing.T) {
				f := emptyCheckpoint(t, h)
				advanceTo(t, f, stressFrom, records)
				f.Tree.StressRuns() // File.StressRuns would also move bodies out of their rows
				advanceTo(t, f, h.lsn, records)
				wantSameRows(t, rows(t, f), want)
			})
		}
	}
}

// Scattered changes are split into transactions that each rewrite a small part of the file.
func TestScatteredBatchIsSplit(t *testing.T) {
	const messages, bodyBytes = 12_000, 3900 // four to a page
	h := newHistory(t, 1, 0)
	h.write(queue.Op{Kind: queue.KindCreate, Queue: 3, Name: []byte("three")}, nil)
	for id := h.nextID; id < h.nextID+messages; id++ {
		h.write(queue.Op{Kind: queue.KindEnqueue, Queue: 3, ID: id, Enqueued: now, Due: now}, make([]byte, bodyBytes))
	}
	filled := h.lsn
	var moves []queue.LaneMove
	for id := h.nextID; id < h.nextID+messages; id += 4 {
		h.write(queue.Op{Kind: queue.KindRemove, Queue: 3, ID: id, Size: bodyBytes, Due: now}, nil)
		moves = append(moves, queue.LaneMove{Queue: 3, ID: id + 1, Due: now})
	}
	if err := h.log.Write(h.log.Take(), true); err != nil {
		t.Fatal(err)
	}
	f := emptyCheckpoint(t, h)
	advanceTo(t, f, filled, filled)
	before, _ := f.Size()
	if err := f.Replay(checkpoint.BatchBytes, func(_, _ int64) {}); err != nil {
		t.Fatal(err)
	}
	if after, _ := f.Size(); after > before*3/2 { // a transaction cannot reuse the pages that it frees
		t.Errorf("the file grew from %d to %d bytes", before, after)
	}
	if err := f.Advance(h.lsn, queue.IDSet{}, moves); err != nil {
		t.Fatal(err)
	}
	_ = f.View(func(v *tree.View) error {
		for lane, want := range map[queue.TreeLane]uint64{queue.LaneReady: messages / 4, queue.LaneDelayed: messages / 2} {
			if got, err := v.Count(schema.Messages, schema.LaneGroup(3, lane)); got != want || err != nil {
				t.Errorf("lane %d: got %d messages, %v, want %d", lane, got, err, want)
			}
		}
		return nil
	})
}
