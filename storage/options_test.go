package storage

import (
	"testing"

	"qserver/storage/queue"
)

func TestLargestSegmentIsAddressable(t *testing.T) {
	o := Options{SegmentBytes: 64 << 30}
	o.setDefaults()

	last := o.SegmentBytes - 1
	if m := (queue.Message{Offset: uint32(last)}); int64(m.Offset) != last {
		t.Errorf("a body at offset %d of its segment is read from offset %d", last, m.Offset)
	}
}
