package queue

import "testing"

// Release 1.9 subtracts a redriven member from Dead, even if it has expired and so counts as removed.
func TestStatusAfterRelease19RedroveExpiredMember(t *testing.T) {
	batch := Batch{Live: map[uint32]int64{1: 2}, Dead: -1, Removed: 1}
	if got, want := batch.Status(), (BatchStatus{Total: 2, Pending: 2}); got != want {
		t.Errorf("got %#v, want %#v", got, want)
	}
}
