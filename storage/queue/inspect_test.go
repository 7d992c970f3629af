package queue_test

import (
	"testing"
	"time"

	"qserver/storage/queue"
)

// The removal of a message is staged while a count of its deliveries waits to be applied. A checkpoint between the two records writes its row, which
// must not bring it back.
func TestCountedMessageThatLeavesDoesNotComeBack(t *testing.T) {
	b := newBench(t)
	m := b.putUntil("q", 0, time.Second)
	b.checkpoint(roomy)
	var h queue.Holder
	b.release(b.take("q", &h, queue.ReserveOpts{}))
	counts := b.ix.ProposeCounts(10)
	b.tick(2 * time.Second)
	b.ix.Expire(10)
	expired := b.ix.TakeExpired()
	if len(expired) != 1 {
		t.Fatalf("%d messages expired, want 1", len(expired))
	}
	remove := b.ix.ProposeRemove(expired[0], queue.Expired)
	b.applyAll(counts)
	b.checkpoint(queue.Limits{})
	row := queue.Row{ID: m.ID, Queue: 1, Size: 1, Enqueued: m.Enqueued, Expire: m.Expire, Deliveries: 1, Body: []byte("x")}
	q := b.ix.Lookup([]byte("q"))
	pri, id := q.ColdFrom()
	b.ix.FillWindow(q, pri, id, []queue.Row{row}, true)
	b.ix.Head(q)
	if again := b.ix.TakeExpired(); len(again) > 0 {
		t.Errorf("message %d expires again, and its removal is staged", again[0].ID)
	}
	b.apply(remove)
}
