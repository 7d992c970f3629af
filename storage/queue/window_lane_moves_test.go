package queue_test

import (
	"testing"
	"time"

	"qserver/storage/queue"
)

// Each checkpoint goes through the lane moves with the index locked, so waiting retries must not be among them.
func TestRetryAwaitsItsMoveOnlyOnceItIsDue(t *testing.T) {
	b := newBench(t)
	id := b.put("q", "job", 0)
	var h queue.Holder
	retry := func() {
		b.delay(b.take("q", &h, queue.ReserveOpts{}), time.Hour)
		b.checkpoint(roomy)
	}
	comeDue := func() {
		b.tick(time.Hour)
		b.ix.MakeReady(b.ix.Lookup([]byte("q")), 1)
	}

	if retry(); b.ix.LaneMoves() != 0 {
		t.Error("a waiting retry is listed")
	}
	comeDue()
	retry()
	if moves := b.ix.TakeLaneMoves(10); len(moves) != 0 || b.ix.LaneMoves() != 0 {
		t.Errorf("after a second failure: %d moves, and %d still listed", len(moves), b.ix.LaneMoves())
	}
	comeDue()
	if moves := b.ix.TakeLaneMoves(10); len(moves) != 1 || moves[0].ID != id || moves[0].Due != b.now {
		t.Errorf("got the moves %+v, want message %d, due at %d", moves, id, b.now)
	}
}
