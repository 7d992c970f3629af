package storage

import "testing"

func TestReadAheadSharesMemory(t *testing.T) {
	const memory, body = 3_000_000, 100
	var r readAhead
	for _, queues := range []uint32{1, 1000, 2} {
		for i := range uint32(20_000) {
			got, want := r.allotRows(i%queues, body, memory), memory/(rowMemory+body)/int64(queues)
			if i > 5000 && got != want {
				t.Fatalf("refill %d among %d queues: got %d rows, want %d", i, queues, got, want)
			}
		}
	}
}

// After a restart, the number of queues that will be read is unknown until each has had its first refill.
func TestFirstRefillsFitInMemory(t *testing.T) {
	const memory, body, window = 24 << 20, 100, 1024
	var r readAhead
	var taken int64
	for queue := range uint32(5000) {
		rows := min(r.allotRows(queue, body, memory), window)
		if taken += rows * (rowMemory + body); queue == 0 && rows != window {
			t.Errorf("the first queue reads %d rows, want a full window", rows)
		}
	}
	if taken > memory {
		t.Errorf("the first refills take %d bytes, want at most %d", taken, memory)
	}
}
