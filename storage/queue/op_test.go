package queue_test

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"reflect"
	"strings"
	"testing"

	"qserver/e2e/support/golden"
	"qserver/storage/queue"
	"qserver/storage/settings"
)

// opCases are one op of each kind, with fields at their edges.
var opCases = []struct {
	name string
	op   queue.Op
}{
	{"create", queue.Op{Kind: queue.KindCreate, Queue: 7, Name: []byte("mail")}},
	{"enqueue plain", queue.Op{Kind: queue.KindEnqueue, Queue: 7, ID: 1, Pri: 1024, Flags: 4, Size: 3, Enqueued: 1700000000000}},
	{"enqueue all", queue.Op{Kind: queue.KindEnqueue, Queue: 1<<32 - 1, ID: 1<<53 - 1, Pri: 1<<32 - 1, Flags: 1<<32 - 1, Size: 3,
		Enqueued: 1700000000000, Due: 1700000005000, Expire: 1700000060000, Dedup: []byte("k"), DedupUntil: 1700000120000}},
	{"remove acked", queue.Op{Kind: queue.KindRemove, Queue: 7, ID: 2, Pri: 1024, Size: 200}},
	{"remove expired", queue.Op{Kind: queue.KindRemove, Reason: queue.Expired, Queue: 7, ID: 2, Pri: 0, Size: 0, Due: 5, Expire: 9}},
	{"release", queue.Op{Kind: queue.KindRelease, Queue: 7, ID: 3, Pri: 1, Count: 2, Due: 5, NewDue: 1700000000000}},
	{"replace", queue.Op{Kind: queue.KindReplace, Queue: 7, ID: 3, Pri: 1, Count: 1, Flags: 8, Size: 3, OldSize: 300, OldExpire: 1, Expire: 2}},
	{"purge", queue.Op{Kind: queue.KindPurge, Queue: 7, ID: 99}},
	{"forget", queue.Op{Kind: queue.KindForget, Queue: 7}},
	{"receipts", queue.Op{Kind: queue.KindReceipts, ID: 1 << 20}},
	{"epoch", queue.Op{Kind: queue.KindEpoch, ID: 2, Nonce: 1<<64 - 1}},
	{"count", queue.Op{Kind: queue.KindCount, Queue: 7, ID: 3, Pri: 1, Count: 4, Due: 6}},

	{"enqueue fields", queue.Op{Kind: queue.KindEnqueue, Queue: 7, ID: 1, Pri: 1024, Size: 3, Enqueued: 1700000000000,
		More: &queue.Fields{Lease: 60000, Trace: []byte("t1"), RecurringJob: []byte("daily"), Next: 1700086400000}}},
	{"release fields", queue.Op{Kind: queue.KindRelease, Queue: 7, ID: 3, Pri: 1, Count: 2, Due: 5, NewDue: 1700000000000, More: failed}},
	{"count fields", queue.Op{Kind: queue.KindCount, Queue: 7, ID: 3, Pri: 1, Count: 4, More: failed}},
	{"bury", queue.Op{Kind: queue.KindBury, Queue: 7, ID: 3, Pri: 1, Size: 200, Count: 4, Due: 6, Expire: 9, More: &queue.Fields{First: 1700000000,
		Last: 1700000060, Died: 1700000061000, ErrorClass: 1<<64 - 1, Error: []byte("order 17 failed"), ErrorClassText: []byte("order ‹n› failed")}}},
	{"redrive", queue.Op{Kind: queue.KindRedrive, Queue: 8, ID: 3, Pri: 1, Flags: 4, Size: 3, Enqueued: 1700000000000, From: 7, DiedAt: 99,
		ErrorClass: 1<<64 - 1, More: &queue.Fields{Stamp: 1<<53 - 1, Lease: 1, First: 1, Last: 1<<32 - 1, Back: 1700000070000, Trace: []byte("t1"), Error: []byte("e")}}},
	{"redrive delayed", queue.Op{Kind: queue.KindRedrive, Queue: 7, ID: 3, Size: 3, Count: 2, Enqueued: 5, Expire: 9, From: 7, Due: 8}},
	{"discard", queue.Op{Kind: queue.KindDiscard, Reason: queue.Deleted, Queue: 7, ID: 3, DiedAt: 99, ErrorClass: 5}},
	{"settings", queue.Op{Kind: queue.KindSettings, Name: []byte("mail"), Value: []byte{1, 2}}},
	{"settings gone", queue.Op{Kind: queue.KindSettings, Prefix: true, Name: []byte("mail.")}},
	{"schedule", queue.Op{Kind: queue.KindRecurringJob, Name: []byte("daily"), Value: queue.AppendRecurringJob(nil, daily)}},
	{"lease", queue.Op{Kind: queue.KindLease, ID: 3, Value: queue.AppendLease(nil, &queue.Lease{Queue: 7, Pri: 1, Due: 6, Receipt: 9, Earlier: 2,
		Clock: 250, Deadline: 60000, Taken: 1700000000000, Tag: "t", Client: queue.Client{Address: "h:1", User: "u", Name: "n"}})}},
	{"lease end", queue.Op{Kind: queue.KindLeaseEnd, ID: 3}},
	{"lease clock", queue.Op{Kind: queue.KindLeaseClock, ID: 5000}},
	{"schedule gone", queue.Op{Kind: queue.KindRecurringJob, Name: []byte("daily")}},

	{"release back", queue.Op{Kind: queue.KindRelease, Queue: 7, ID: 3, Pri: 1, Position: 9, Count: 2, Due: 5, NewDue: 6, More: &queue.Fields{Position: 300}}},
	{"remove back", queue.Op{Kind: queue.KindRemove, Queue: 7, ID: 3, Pri: 1, Position: 300, Size: 200, Due: 6}},
	{"remove failed", queue.Op{Kind: queue.KindRemove, Reason: queue.Failed, Queue: 7, ID: 2, Size: 200,
		More: &queue.Fields{Died: 1700000061000, Error: []byte("e"), Class: []byte("Mail")}}},
	{"lease back", queue.Op{Kind: queue.KindLease, ID: 3, Value: queue.AppendLease(nil, &queue.Lease{Queue: 7, Pri: 1, Position: 300, Due: 6, Receipt: 9})}},

	{"enqueue group", queue.Op{Kind: queue.KindEnqueue, Queue: 7, ID: 1, Pri: queue.MaxGroupPriority, GroupHash: tenant, Size: 3, Enqueued: 1700000000000,
		More: &queue.Fields{GroupName: "tenant", GroupHash: tenant, GroupLimit: settings.MaxGroupLimit}}},
	{"release hold", queue.Op{Kind: queue.KindRelease, Queue: 7, ID: 3, Pri: 1, GroupHash: tenant, Count: 2, NewDue: 6,
		More: &queue.Fields{GroupLimit: settings.GroupOrdered, Holds: true}}},
	{"remove group", queue.Op{Kind: queue.KindRemove, Queue: 7, ID: 3, Pri: 1, GroupHash: tenant, Size: 200}},
	{"replace group", queue.Op{Kind: queue.KindReplace, Queue: 7, ID: 3, Pri: 1, GroupHash: tenant, Size: 3, OldSize: 300}},
	{"count group", queue.Op{Kind: queue.KindCount, Queue: 7, ID: 3, Pri: 1, GroupHash: tenant, Count: 4}},
	{"bury group", queue.Op{Kind: queue.KindBury, Queue: 7, ID: 3, Pri: 1, GroupHash: tenant, Size: 200, Count: 4, More: failed}},
	{"redrive group", queue.Op{Kind: queue.KindRedrive, Queue: 8, ID: 3, Pri: 1, GroupHash: tenant, Size: 3, Enqueued: 5, From: 7, DiedAt: 99,
		More: &queue.Fields{Stamp: 9, GroupName: "tenant", GroupHash: tenant, GroupLimit: settings.GroupUnlimited}}},
	{"lease group", queue.Op{Kind: queue.KindLease, ID: 3, Value: queue.AppendLease(nil, &queue.Lease{Queue: 7, Pri: 1, GroupHash: tenant, Receipt: 9})}},

	{"enqueue key", queue.Op{Kind: queue.KindEnqueue, Queue: 7, ID: 1, Pri: 1024, Size: 3, Enqueued: 1700000000000, More: &queue.Fields{Key: "user9"}}},
	{"replace key", queue.Op{Kind: queue.KindReplace, Queue: 7, ID: 3, Pri: 1, Size: 3, OldSize: 300, More: &queue.Fields{Key: "user9"}}},
	{"replace key all", queue.Op{Kind: queue.KindReplace, Queue: 7, ID: 3, Pri: 1, GroupHash: tenant, Position: 300, Due: 6, Flags: 8, Size: 3,
		OldSize: 300, OldExpire: 1, Expire: 2, Dedup: []byte("k"), DedupUntil: 1700000120000, More: &queue.Fields{Stamp: 9, Lease: 60000, Position: 300,
			Trace: []byte("t1"), GroupName: "tenant", GroupHash: tenant, GroupLimit: settings.GroupOrdered, Key: "user9"}}},
	{"remove canceled", queue.Op{Kind: queue.KindRemove, Reason: queue.Deleted, Queue: 7, ID: 3, Pri: 1, Size: 200}},

	{"batch open", queue.Op{Kind: queue.KindBatch, Batch: 300, Value: queue.AppendBatch(nil, &queue.Batch{BatchName: importBatch, ID: 300,
		Opened: 1700000000000, Idle: 3600000, State: queue.BatchClosed, Live: map[uint32]int64{7: 1, 8: 2}, Acked: 3, Dead: 4, Removed: 5, Retries: 6,
		Callback: queue.Callback{Body: []byte("finish"), Trace: []byte("t1"), Dedup: []byte("k"), Flags: 4, Pri: 9, HasPri: true}})}},
	{"batch abort", queue.Op{Kind: queue.KindBatch, Batch: 300, BatchState: queue.BatchAborted}},
	{"batch delete", queue.Op{Kind: queue.KindBatch, Batch: 300, BatchRole: queue.BatchEnd}},
	{"enqueue retry", queue.Op{Kind: queue.KindEnqueue, Batch: 300, BatchRole: queue.BatchRetry, Queue: 7, ID: 1, Size: 3, More: &queue.Fields{Batch: 300}}},
	{"remove member", queue.Op{Kind: queue.KindRemove, Batch: 300, BatchRole: queue.BatchSuperseded, Queue: 7, ID: 3, Position: 9, Size: 200}},
	{"enqueue callback", queue.Op{Kind: queue.KindEnqueue, Batch: 300, BatchRole: queue.BatchEnd, Queue: 7, ID: 1, Size: 3, More: &queue.Fields{
		BatchResult: &queue.BatchStatus{BatchName: importBatch, ID: 300, State: queue.BatchClosed, Opened: 5, Total: 6, Done: 1, Dead: 2, Removed: 3}}}},
}

var importBatch = queue.BatchName{Queue: "reports", Name: "import7"}

var tenant = queue.HashGroup("tenant")

var daily = &queue.RecurringJob{Name: "daily", Next: 1700000000000, Last: 1699913600000, LastID: 9, SkipMissed: true, Paused: true,
	Queue: "mail", Line: "@daily", Flags: 4, Pri: 1024, TTL: 60000, Body: []byte("report")}

// failed is what the record of a failure has beside the fixed fields.
var failed = &queue.Fields{First: 1700000000, Last: 1700000060, Error: []byte("e")}

// mayEnd says whether a head of op that was cut may still be one of an op with less: between two fields, or in a value that has no length.
func mayEnd(op *queue.Op) bool { return op.More != nil || len(op.Value) > 0 }

func TestOpGolden(t *testing.T) {
	var b strings.Builder
	for _, tt := range opCases {
		fmt.Fprintf(&b, "%-15s %s\n", tt.name, hex.EncodeToString(queue.AppendHead(nil, &tt.op)))
	}
	golden.Equal(t, "ops.golden", []byte(b.String()))
}

func TestOpRoundTrip(t *testing.T) {
	for _, tt := range opCases {
		t.Run(tt.name, func(t *testing.T) {
			var got queue.Op
			if err := queue.DecodeHead(queue.AppendHead(nil, &tt.op), int(tt.op.Size), &got); err != nil {
				t.Fatal(err)
			}
			if len(got.Dedup) == 0 {
				got.Dedup = nil
			}
			if !reflect.DeepEqual(got, tt.op) {
				t.Errorf("got %+v, want %+v", got, tt.op)
			}
		})
	}
}

func TestDecodeHeadRefuses(t *testing.T) {
	for _, tt := range opCases {
		head := queue.AppendHead(nil, &tt.op)
		var op queue.Op
		for n := 1; n < len(head); n++ {
			err := queue.DecodeHead(head[:n], 0, &op)
			if mayEnd(&tt.op) && err == nil && bytes.Equal(queue.AppendHead(nil, &op), head[:n]) {
				continue
			}
			if err == nil {
				t.Errorf("%s cut to %d of %d bytes: no error", tt.name, n, len(head))
			}
		}
		if err := queue.DecodeHead(append(head, 0), 0, &op); err == nil && tt.op.Kind != queue.KindSettings {
			t.Errorf("%s with a byte too many: no error", tt.name)
		}
	}
	var op queue.Op
	if err := queue.DecodeHead([]byte{77}, 0, &op); err == nil {
		t.Error("unknown kind: no error")
	}
}

// FuzzDecodeHead: no panic, and what decodes encodes to what decodes to the same.
func FuzzDecodeHead(f *testing.F) {
	for _, tt := range opCases {
		f.Add(queue.AppendHead(nil, &tt.op), int(tt.op.Size))
	}
	f.Fuzz(func(t *testing.T, head []byte, n int) {
		n &= 1<<28 - 1
		var op, again queue.Op
		if queue.DecodeHead(head, n, &op) != nil {
			return
		}
		b := queue.AppendHead(nil, &op)
		if op.Kind == queue.KindSeal {
			return
		}
		if err := queue.DecodeHead(b, n, &again); err != nil {
			t.Fatalf("%x decodes, its encoding %x does not: %v", head, b, err)
		}
		if c := queue.AppendHead(nil, &again); !bytes.Equal(b, c) {
			t.Fatalf("head %x: the second encoding is %x, want %x like the first", head, c, b)
		}
	})
}
