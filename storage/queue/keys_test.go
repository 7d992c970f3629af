package queue_test

import (
	"reflect"
	"testing"

	"qserver/storage/queue"
)

func TestHeadOfAnUpdate(t *testing.T) {
	plain := queue.Op{Kind: queue.KindReplace, Queue: 1, ID: 2, Pri: 3, Flags: 4, OldSize: 5, Size: 6}
	update := plain
	update.Dedup, update.DedupUntil, update.More = []byte("id"), 7, &queue.Fields{Key: "k", Lease: 8}
	head := queue.AppendHead(nil, &update)
	var got queue.Op
	if err := queue.DecodeHead(head, 6, &got); err != nil || !reflect.DeepEqual(got, update) || got.Format() != queue.Format4 {
		t.Fatalf("DecodeHead(%x): got %+v of format %d, %v, want %+v of format 4", head, got, got.Format(), err, update)
	}
	for n := len(queue.AppendHead(nil, &plain)) + 1; n < len(head); n++ {
		if queue.DecodeHead(head[:n], 6, &got) == nil {
			t.Errorf("the first %d of %d bytes were accepted", n, len(head))
		}
	}
}
