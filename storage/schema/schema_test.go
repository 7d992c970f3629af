package schema_test

import (
	"bytes"
	"fmt"
	"reflect"
	"strings"
	"testing"

	"qserver/e2e/support/golden"
	"qserver/storage/queue"
	"qserver/storage/schema"
	"qserver/storage/settings"
	"qserver/storage/ulog"
)

// message returns a row without what its key and its body say.
func message(r queue.Row) queue.Row {
	r.ID, r.Queue, r.Pri, r.Enqueued = 3, 7, 1024, 1700000000000
	if !r.Apart {
		r.Body = []byte("body")
		r.Size = uint32(len(r.Body))
	}
	return r
}

// messages are rows of the table Messages, with fields at their edges.
var messages = []struct {
	name string
	row  queue.Row
}{
	{"plain", message(queue.Row{})},
	{"delayed", message(queue.Row{Flags: 1<<32 - 1, Deliveries: 1<<32 - 1, Due: 1700000005000, Expire: 1700000060000})},
	{"with fields", message(queue.Row{Flags: 4, More: &queue.Fields{Lease: 30000, Trace: []byte("t1")}})},
	{"came back", message(queue.Row{Expire: 1700000060000, More: &queue.Fields{Stamp: 99, Back: 1700000050000, First: 1, Last: 2}})},
	{"dead", message(queue.Row{Deliveries: 5, Died: 17, More: &queue.Fields{Died: 1700000061000, ErrorClass: 1<<64 - 1, Error: []byte("no route")}})},
	{"at the back", message(queue.Row{Expire: 1700000060000, More: &queue.Fields{Position: 300}})},
	{"in a group", message(queue.Row{More: &queue.Fields{GroupName: "tenant", GroupHash: queue.HashGroup("tenant"), GroupLimit: 3}})},
	{"holding", message(queue.Row{Due: 1700000005000,
		More: &queue.Fields{GroupName: "tenant", GroupHash: queue.HashGroup("tenant"), GroupLimit: settings.GroupOrdered, Holds: true}})},
	{"keyed", message(queue.Row{More: &queue.Fields{Key: "user9"}})},
	{"keyed group", message(queue.Row{More: &queue.Fields{GroupName: "tenant", GroupHash: queue.HashGroup("tenant"), Key: "user9"}})},
	{"keyed dead", message(queue.Row{Died: 17, More: &queue.Fields{Key: "user9"}})},
	{"apart", message(queue.Row{Apart: true, Size: 1 << 20})},
}

func TestRowsGolden(t *testing.T) {
	var b strings.Builder
	add := func(name string, key, value []byte) { fmt.Fprintf(&b, "%-20s %x %x\n", name, key, value) }
	for _, m := range messages {
		add(m.name, schema.AppendMessageKey(nil, &m.row), schema.AppendMessage(nil, &m.row))
		for _, k := range schema.TimeKeys(&m.row) {
			add(m.name+", time", schema.TimeKey(k), schema.AppendTime(nil, &m.row))
		}
		if key := schema.AppendMessageKey(nil, &m.row); schema.NeedsIDRow(key) {
			add(m.name+", id", schema.IDKey(m.row.Queue, m.row.ID), schema.AppendID(nil, key))
		}
		if schema.HasHold(schema.AppendMessageKey(nil, &m.row), &m.row) {
			add(m.name+", hold", schema.IDKey(m.row.Queue, m.row.ID), schema.AppendHold(nil, &m.row))
		}
		if schema.HasKeyRow(&m.row) {
			add(m.name+", key", schema.AppendKeyRow(nil, m.row.Queue, m.row.More.Key, m.row.ID), schema.AppendKeyValue(nil, &m.row))
		}
		if m.row.Apart {
			add(m.name+", body", schema.AppendBodyKey(nil, m.row.ID), nil)
		}
	}
	q := schema.Queue{Num: 7, Name: "mail", PurgedID: 2, Totals: queue.Totals{Enqueued: 10, Acked: 1, Purged: 2, Expired: 3,
		Live: 3, Dead: 1, Bytes: 300}, Sweep: true}
	add("queue", schema.QueueKey(q.Num), schema.AppendQueue(nil, &q))
	add("error group", schema.ErrorGroupKey(group.Queue, group.ErrorClass), schema.AppendErrorGroup(nil, &group))
	add("settings", schema.SettingsKey(false, []byte("mail")), nil)
	add("settings, prefix", schema.SettingsKey(true, []byte("mail.")), nil)
	add("base", schema.BaseKey, schema.AppendBase(nil, &schema.Base{NextID: 5, NextQueue: 6, Receipts: 7, Epochs: []queue.Epoch{{Number: 2, Nonce: 3, LSN: 4}},
		Position: ulog.Position{LSN: 8, Chain: 9}, Place: ulog.Place{Segment: 10, Offset: 11}}))
	for i, table := range schema.Specs() {
		fmt.Fprintf(&b, "table %-14d %q, prefix %d, stage %d\n", i, table.Name, table.GroupLen, table.Stage)
	}
	golden.Equal(t, "rows.golden", []byte(b.String()))
}

var group = schema.ErrorGroup{Queue: 7, ErrorClass: 1 << 63, Count: 300, First: 1700000000000, Last: 1700000060000, Sample: 9, Text: "order ‹n› failed"}

func TestRowsRoundTrip(t *testing.T) {
	for _, m := range messages {
		key := schema.AppendMessageKey(nil, &m.row)
		got, err := schema.DecodeMessage(key, schema.AppendMessage(nil, &m.row))
		if err != nil || !reflect.DeepEqual(got, m.row) {
			t.Errorf("%s: got %+v, %v, want %+v", m.name, got, err, m.row)
		}
		if got, err := schema.DecodeID(schema.IDKey(m.row.Queue, m.row.ID), schema.AppendID(nil, key)); err != nil || !bytes.Equal(got, key) {
			t.Errorf("%s: its id leads to %x, %v, want %x", m.name, got, err, key)
		}
		for _, k := range schema.TimeKeys(&m.row) {
			got, err := schema.DecodeTime(schema.TimeKey(k), schema.AppendTime(nil, &m.row))
			if err != nil || got.TimeKey != k {
				t.Errorf("%s: time row has key %+v, %v, want %+v", m.name, got.TimeKey, err, k)
			}
			if got.Stamp != m.row.Stamp() || got.Due != m.row.Due || got.Size != m.row.Size {
				t.Errorf("%s: time row %+v, want stamp %d, due %d, size %d", m.name, got, m.row.Stamp(), m.row.Due, m.row.Size)
			}
		}
	}
	got, err := schema.DecodeErrorGroup(schema.ErrorGroupKey(group.Queue, group.ErrorClass), schema.AppendErrorGroup(nil, &group))
	if err != nil || got != group {
		t.Errorf("got %+v, %v, want %+v", got, err, group)
	}
}

// A dead letter is found in the order in which it died, and has no rows in the table Times.
func TestDeadLettersLieInTheOrderOfTheirDeath(t *testing.T) {
	first, second := message(queue.Row{Died: 255}), message(queue.Row{Died: 256})
	second.ID = 1
	if bytes.Compare(schema.AppendMessageKey(nil, &first), schema.AppendMessageKey(nil, &second)) >= 0 {
		t.Error("the second lies before the first")
	}
	if keys := schema.TimeKeys(&first); len(keys) > 0 {
		t.Errorf("it has the times %v; want none", keys)
	}
}

// FuzzDecodeRows: no panic, and a message that decodes encodes to one that decodes to the same.
func FuzzDecodeRows(f *testing.F) {
	for _, m := range messages {
		f.Add(schema.AppendMessageKey(nil, &m.row), schema.AppendMessage(nil, &m.row))
	}
	f.Add(schema.ErrorGroupKey(7, 1), schema.AppendErrorGroup(nil, &group))
	// The key has a position, which the value's empty block of fields lacks.
	f.Add(schema.AppendReadyKey(nil, 7, 0, 300, 3), []byte("\x00\x80\x80\x80\x80\x10\x00\x00\x00\x00\x00body"))
	// The fields name a message group, but the priority needs more bits than a group leaves.
	f.Add(schema.AppendReadyKey(nil, 7, 0, 0, 3), []byte("\x80\x88\xbc\xe9\x01\x80\x80\x80\x80\x10\x00\x00\x00\x00\x08\x26\x06tenantbody"))
	f.Fuzz(func(t *testing.T, key, value []byte) {
		_, _ = schema.DecodeErrorGroup(key, value)
		_, _ = schema.DecodeTime(key, value)
		_, _ = schema.DecodeID(key, value)
		_, _ = schema.DecodeHold(key, value)
		_, _, _, _ = schema.DecodeKeyRow(key, value)
		_, _ = schema.DecodeQueue(key, value)
		_, _ = schema.DecodeBase(value)
		_, _, _ = schema.DecodeSettingsKey(key)
		row, err := schema.DecodeMessage(key, value)
		if err != nil {
			return
		}
		if row.More != nil && row.More.GroupName != "" && row.Pri > queue.MaxGroupPriority {
			return // the store refuses such a message, and the format cannot hold it
		}
		again, err := schema.DecodeMessage(schema.AppendMessageKey(nil, &row), schema.AppendMessage(nil, &row))
		if row.More != nil && reflect.DeepEqual(*row.More, queue.Fields{}) { // a block of fields without any
			row.More, again.More = nil, nil
		}
		if err != nil || !reflect.DeepEqual(row, again) {
			t.Fatalf("%x: got %+v, %v, want %+v", value, again, err, row)
		}
	})
}
