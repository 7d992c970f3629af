package queue_test

import (
	"testing"

	"qserver/storage/queue"
)

// A replica learns of retries and failures from records alone, in bounded memory.
func TestRetriesBeyondTheBudget(t *testing.T) {
	const due, many = 3_600_000, 200_000
	ix := queue.NewIndex()
	ix.Tick(1, 1)
	ix.Apply([]queue.Op{{Kind: queue.KindCreate, Queue: 1, Name: []byte("big")}, {Kind: queue.KindCreate, Queue: 2, Name: []byte("small")}})
	big, small := ix.Lookup([]byte("big")), ix.Lookup([]byte("small"))
	fail := func(num uint32, id uint64) {
		ix.Apply([]queue.Op{{Kind: queue.KindRelease, Queue: num, ID: id, Count: 1, NewDue: due, More: &queue.Fields{Error: []byte("x")}}})
	}
	for id := range uint64(many) {
		fail(1, id+1)
	}
	fail(2, many+1)
	health := ix.HealthOf(big, due/2)
	if health.Retrying < 150_000 || health.Retrying == many || ix.TracksAllRetries(big) {
		t.Errorf("big queue: %d retrying, tracks all: %v, want at least 150000, but not all",
			health.Retrying, ix.TracksAllRetries(big))
	}
	if health.Failures != many || health.TopError != "x" {
		t.Errorf("big queue: %d failures with the top error %q, want %d and x", health.Failures, health.TopError, many)
	}
	if h := ix.HealthOf(small, due/2); h.Retrying != 1 || !ix.TracksAllRetries(small) {
		t.Errorf("the big queue crowds out the small one: %+v", h)
	}
	ix.Apply([]queue.Op{{Kind: queue.KindPurge, Queue: 1, ID: many + 1}})
	for id := range uint64(2000) {
		fail(1, many+2+id)
	}
	if h := ix.HealthOf(big, due/2); h.Retrying != 2000 || !ix.TracksAllRetries(big) {
		t.Errorf("after a purge: %+v", h)
	}
}
