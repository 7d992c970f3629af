package checkpoint_test

import (
	"bytes"
	"encoding/hex"
	"errors"
	"fmt"
	"hash/crc32"
	"log/slog"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"qserver/e2e/support/testdisk"
	"qserver/e2e/support/testmode"
	"qserver/storage/checkpoint"
	"qserver/storage/queue"
	"qserver/storage/schema"
	"qserver/storage/settings"
	"qserver/storage/tree"
	"qserver/storage/ulog"
)

func TestMain(m *testing.M) {
	testdisk.UseMemory()
	os.Exit(m.Run())
}

// message is what the history knows of a message: its last row.
type message struct {
	queue.Row
	group uint64 // of a dead letter
}

// history makes up records of everything that can happen to messages, each of which may follow the ones before.
type history struct {
	rng    *rand.Rand
	log    *ulog.Log
	lsn    uint64
	nextID uint64
	live   []*message
	dead   []*message
	groups map[uint32]map[uint64]int // dead letters by queue and group
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

const now = 1_700_000_000_000

func (h *history) write(op queue.Op, body []byte) {
	h.lsn++
	op.Size = max(op.Size, uint32(len(body)))
	h.log.Stage(queue.AppendHead(nil, &op), body, crc32.Checksum(body, castagnoli))
}

func (h *history) enqueue(q uint32) {
	m := &message{ID: h.nextID, Queue: q, Pri: h.rng.Uint32N(3), Enqueued: now, Body: fmt.Appendf(nil, "body %d", h.nextID)}
	h.nextID++
	m.Size = uint32(len(m.Body))
	op := queue.Op{Kind: queue.KindEnqueue, Queue: q, ID: m.ID, Pri: m.Pri, Enqueued: now}
	if h.rng.IntN(3) == 0 {
		m.Due = now + h.rng.Int64N(5)
	}
	if h.rng.IntN(3) == 0 {
		m.Expire = now + 10 + h.rng.Int64N(5)
	}
	if h.rng.IntN(3) == 0 {
		op.More = &queue.Fields{Trace: []byte("trace"), Lease: 1000}
	}
	if h.rng.IntN(5) == 0 {
		op.More = &queue.Fields{RecurringJob: []byte("daily"), Next: now + int64(m.ID)}
	}
	op.Due, op.Expire = m.Due, m.Expire
	h.live = append(h.live, m)
	h.write(op, m.Body)
}

// take removes a random message from list.
func (h *history) take(list *[]*message) *message {
	if len(*list) == 0 {
		return nil
	}
	i := h.rng.IntN(len(*list))
	m := (*list)[i]
	*list = slices.Delete(*list, i, i+1)
	return m
}

func (h *history) bury(group uint64) {
	m := h.take(&h.live)
	if m == nil {
		return
	}
	h.write(queue.Op{Kind: queue.KindBury, Queue: m.Queue, ID: m.ID, Pri: m.Pri, Size: m.Size, Count: 3, Due: m.Due, Expire: m.Expire,
		More: &queue.Fields{Died: now + int64(h.lsn), ErrorClass: group, Error: fmt.Appendf(nil, "error %d", group), ErrorClassText: []byte("error")}}, nil)
	of := h.groups[m.Queue]
	if of[group] == 0 && len(of) >= 256 {
		group = 0
	}
	of[group]++
	m.Died, m.Due, m.Expire, m.group = h.lsn, 0, 0, group
	h.dead = append(h.dead, m)
}

func (h *history) leaveGroup(m *message) {
	of := h.groups[m.Queue]
	if of[m.group]--; of[m.group] == 0 {
		delete(of, m.group)
	}
}

func (h *history) redrive(m *message, to uint32) {
	op := queue.Op{Kind: queue.KindRedrive, Queue: to, From: m.Queue, ID: m.ID, Pri: m.Pri, Count: m.Deliveries, Enqueued: m.Enqueued, Due: m.Due,
		DiedAt: m.Died, ErrorClass: m.group, More: &queue.Fields{Stamp: h.nextID, Back: now}}
	h.nextID++
	if m.Died != 0 {
		h.leaveGroup(m)
	} else {
		op.Expire = m.Expire
	}
	m.Queue, m.Died, m.Due, m.group = to, 0, 0, 0
	h.live = append(h.live, m)
	h.write(op, m.Body)
}

func (h *history) step() {
	q := 1 + h.rng.Uint32N(2)
	switch h.rng.IntN(12) {
	case 0, 1, 2, 3:
		h.enqueue(q)
	case 4, 5:
		h.bury(h.rng.Uint64N(400))
	case 6:
		if m := h.take(&h.dead); m != nil {
			h.redrive(m, q)
		}
	case 7:
		if m := h.take(&h.live); m != nil && m.Due != 0 {
			h.redrive(m, q)
		} else if m != nil {
			h.write(queue.Op{Kind: queue.KindRemove, Queue: m.Queue, ID: m.ID, Pri: m.Pri, Size: m.Size, Expire: m.Expire}, nil)
		}
	case 8:
		if m := h.take(&h.dead); m != nil {
			h.leaveGroup(m)
			h.write(queue.Op{Kind: queue.KindDiscard, Reason: queue.Deleted, Queue: m.Queue, ID: m.ID, DiedAt: m.Died, ErrorClass: m.group}, nil)
		}
	case 9:
		if m := h.take(&h.live); m != nil {
			due := m.Due
			m.Due = now + h.rng.Int64N(5)
			h.write(queue.Op{Kind: queue.KindRelease, Queue: m.Queue, ID: m.ID, Pri: m.Pri, Count: 2, Due: due, NewDue: m.Due,
				More: &queue.Fields{First: 1, Last: 2, Error: []byte("e")}}, nil)
			h.live = append(h.live, m)
		}
	case 10:
		if h.rng.IntN(20) > 0 {
			var v settings.Values
			if h.rng.IntN(2) == 0 {
				v.Has, v.MaxItems = settings.HasMaxItems, int64(h.lsn)
			}
			h.write(queue.Op{Kind: queue.KindSettings, Prefix: q == 1, Name: []byte("q"), Value: settings.Append(nil, &v)}, nil)
			return
		}
		h.write(queue.Op{Kind: queue.KindPurge, Queue: q, ID: h.nextID - 1}, nil)
		h.live = slices.DeleteFunc(h.live, func(m *message) bool { return m.Queue == q })
	case 11:
		value := queue.AppendRecurringJob(nil, &queue.RecurringJob{Queue: "one", Line: "@daily"})
		if h.rng.IntN(5) == 0 {
			value = nil
		}
		h.write(queue.Op{Kind: queue.KindRecurringJob, Name: []byte("daily"), Value: value}, nil)
	}
}

func newHistory(t *testing.T, seed uint64, steps int) *history {
	t.Helper()
	l, _, err := ulog.Open(filepath.Join(t.TempDir(), "ulog"), ulog.Position{}, ulog.Place{}, ulog.Options{}, nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := l.Close(); err != nil {
			t.Error(err)
		}
	})
	h := &history{rng: rand.New(rand.NewPCG(seed, testmode.Seed(t))), log: l, nextID: 1, groups: map[uint32]map[uint64]int{1: {}, 2: {}}}
	h.write(queue.Op{Kind: queue.KindCreate, Queue: 1, Name: []byte("one")}, nil)
	h.write(queue.Op{Kind: queue.KindCreate, Queue: 2, Name: []byte("two")}, nil)
	for group := range uint64(300) {
		h.enqueue(1)
		h.bury(group)
	}
	for range steps {
		h.step()
	}
	if err := l.Write(l.Take(), true); err != nil {
		t.Fatal(err)
	}
	return h
}

// checkpointOf takes the history into a tree, so many records at a time.
func checkpointOf(t *testing.T, h *history, records uint64) *checkpoint.File {
	t.Helper()
	f := emptyCheckpoint(t, h)
	advanceTo(t, f, h.lsn, records)
	return f
}

func emptyCheckpoint(t *testing.T, h *history) *checkpoint.File {
	t.Helper()
	f, err := checkpoint.Open(filepath.Join(t.TempDir(), "tree"), slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := f.Close(); err != nil {
			t.Error(err)
		}
	})
	f.Follow(h.log)
	return f
}

func advanceTo(t *testing.T, f *checkpoint.File, end, records uint64) {
	t.Helper()
	for f.Base().Position.LSN < end || f.Sweeping() {
		if err := f.Advance(min(f.Base().Position.LSN+records, end), queue.IDSet{}, nil); err != nil {
			t.Fatal(err)
		}
	}
}

// rows returns every row of the tree as text.
func rows(t *testing.T, f *checkpoint.File) map[string]string {
	t.Helper()
	all := make(map[string]string)
	err := f.View(func(v *tree.View) error {
		for table, spec := range schema.Specs() {
			err := v.Scan(table, nil, nil, func(key, value []byte) error {
				all[fmt.Sprintf("%s %x", spec.Name, key)] = fmt.Sprintf("%x", value)
				return nil
			})
			if err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return all
}

func wantSameRows(t *testing.T, got, want map[string]string) {
	t.Helper()
	for _, key := range slices.Sorted(maps.Keys(want)) {
		if got[key] != want[key] {
			t.Errorf("row %s: got %q, want %q", key, got[key], want[key])
		}
	}
	for key := range got {
		if _, ok := want[key]; !ok {
			t.Errorf("row %s: not wanted", key)
		}
	}
}

// The tree is the same wherever the batches that wrote it were cut (I2).
func TestBatchesCutAnywhereGiveTheSameTree(t *testing.T) {
	for seed := range testmode.Size[uint64](3, 1) {
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			h := newHistory(t, seed, testmode.Size(1000, 250))
			want := rows(t, checkpointOf(t, h, h.lsn))
			for _, records := range []uint64{1, 2, 3, 50} {
				t.Run(fmt.Sprintf("records=%d", records), func(t *testing.T) { wantSameRows(t, rows(t, checkpointOf(t, h, records)), want) })
			}
		})
	}
}

// The tree has what the records say: dead letters, their groups, and what is live.
func TestBatchesHaveTheDeadLetters(t *testing.T) {
	h := newHistory(t, 7, 2000)
	f := checkpointOf(t, h, 100)
	want := make(map[checkpoint.SortKey]*message)
	for _, m := range h.dead {
		want[checkpoint.SortKey{Order: m.Died, ID: m.ID}] = m
	}
	for num := uint32(1); num <= 2; num++ {
		last := checkpoint.SortKey{}
		for from, done := last, false; !done; {
			got, err := f.Search(checkpoint.LaneRange{Queue: num, Lane: queue.LaneDead, From: from, Until: h.lsn, Rows: 10, Bytes: 1 << 20, Cut: 1 << 20})
			if err != nil {
				t.Fatal(err)
			}
			for _, row := range got.Rows {
				k := checkpoint.SortKey{Order: row.Died, ID: row.ID}
				m := want[k]
				if m == nil || m.Queue != num {
					t.Fatalf("queue %d has the dead letter %+v, want none at %v", num, row, k)
				}
				if m.group != row.More.ErrorClass || !bytes.Equal(m.Body, row.Body) {
					t.Fatalf("dead letter %d has group %d and body %q, want %d and %q", row.ID, row.More.ErrorClass, row.Body, m.group, m.Body)
				}
				if row.Deliveries != 3 {
					t.Fatalf("dead letter %d has %d deliveries, want 3", row.ID, row.Deliveries)
				}
				if k.Order <= last.Order {
					t.Fatalf("dead letter %v follows %v, want ascending order", k, last)
				}
				last = k
				delete(want, k)
			}
			from, done = got.Next, got.Done
		}
		counts := make(map[uint64]int)
		err := f.ErrorGroups(num, func(g *schema.ErrorGroup) { counts[g.ErrorClass] = int(g.Count) })
		if err != nil {
			t.Fatal(err)
		}
		if !maps.Equal(counts, h.groups[num]) {
			t.Errorf("groups of queue %d: got %v, want %v", num, counts, h.groups[num])
		}
	}
	if len(want) > 0 {
		t.Errorf("%d dead letters are missing", len(want))
	}
	live := make(map[uint64]uint32)
	err := f.View(func(v *tree.View) error {
		return v.Scan(schema.Messages, nil, nil, func(key, value []byte) error {
			row, err := schema.DecodeMessage(key, value)
			if row.Died == 0 {
				live[row.ID] = row.Queue
			}
			return err
		})
	})
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range h.live {
		if live[m.ID] != m.Queue {
			t.Errorf("message %d lies in queue %d, want %d", m.ID, live[m.ID], m.Queue)
		}
		delete(live, m.ID)
	}
	if len(live) > 0 {
		t.Errorf("not wanted: %v", live)
	}
}

// Counting anew finds what the batches have counted.
func TestRecountFindsTheSame(t *testing.T) {
	f := checkpointOf(t, newHistory(t, 8, 2000), 100)
	want := rows(t, f)
	err := f.Update(func(tx *tree.Tx) error { return tx.Put(schema.Meta, schema.RecountKey, nil) })
	if err != nil {
		t.Fatal(err)
	}
	if marked, err := f.Recount(false); !marked || err != nil {
		t.Fatal(marked, err)
	}
	got := rows(t, f)
	for _, all := range []map[string]string{got, want} {
		for key := range all {
			if len(key) > 6 && key[:6] == "errors" {
				all[key] = all[key][:2] // the count: the first and the last of a group may have left it
			}
		}
	}

	// A recount gives up each queue's bound on the due times of its retries.
	for num := range uint32(2) {
		key := schema.QueueKey(num + 1)
		name := fmt.Sprintf("queues %x", key)
		value, hexErr := hex.DecodeString(want[name])
		q, err := schema.DecodeQueue(key, value)
		if err := errors.Join(hexErr, err); err != nil {
			t.Fatal(err)
		}

		q.RetriesBounded = false
		want[name] = hex.EncodeToString(schema.AppendQueue(nil, &q))
	}
	wantSameRows(t, got, want)
}

// A message is found by its id in every lane, also after the rows for that were made of a tree that had few or none.
func TestFind(t *testing.T) {
	h := newHistory(t, 9, 500)
	f := checkpointOf(t, h, 100)
	for _, older := range []bool{false, true} {
		if older {
			before := rows(t, f)
			err := f.Update(func(tx *tree.Tx) error {
				for id := h.nextID / 3; id < h.nextID; id++ {
					for num := range uint32(3) {
						if _, _, err := tx.Delete(schema.IDs, schema.IDKey(num, id)); err != nil {
							return err
						}
					}
				}
				return nil
			})
			if err := errors.Join(err, f.IndexIDs(func(int64) {})); err != nil {
				t.Fatal(err)
			}
			before[fmt.Sprintf("meta %x", schema.IDsKey)] = ""
			wantSameRows(t, rows(t, f), before)
		}
		there := make(map[uint64]*message)
		for _, m := range slices.Concat(h.live, h.dead) {
			there[m.ID] = m
		}
		for id := range h.nextID + 1 {
			for num := uint32(1); num <= 2; num++ {
				m := there[id]
				want := m != nil && m.Queue == num
				row, lane, found, err := f.Find(num, id, 1<<20, checkpoint.AllOrders)
				if err != nil || found != want {
					t.Fatalf("older %v: message %d of queue %d: %v, %v; want %v", older, id, num, found, err, want)
				}
				if !want {
					continue
				}
				if row.ID != id || !bytes.Equal(row.Body, m.Body) {
					t.Errorf("older %v: message %d: got %+v, want %+v", older, id, row, m)
				}
				dead, delayed := m.Died != 0, m.Due != 0
				if (lane == queue.LaneDead) != dead || (lane == queue.LaneDelayed) != delayed {
					t.Errorf("older %v: message %d is in lane %d, want dead: %v, delayed: %v", older, id, lane, dead, delayed)
				}
			}
		}
	}
}

// A retry of a stored message needs more of a batch's memory than its enqueue did.
func TestBatchesHaveFewerRetriesThanEnqueues(t *testing.T) {
	const n = 15_000
	h := newHistory(t, 1, 0)
	f := checkpointOf(t, h, h.lsn)
	batches := func(op queue.Op) (count int) {
		for i := range uint64(n) {
			op.Queue, op.ID = 1, h.nextID+i
			h.write(op, nil)
		}
		if err := h.log.Write(h.log.Take(), true); err != nil {
			t.Fatal(err)
		}
		for ; f.Base().Position.LSN < h.lsn; count++ {
			if err := f.Advance(h.lsn, queue.IDSet{}, nil); err != nil {
				t.Fatal(err)
			}
		}
		return count
	}
	enqueues := batches(queue.Op{Kind: queue.KindEnqueue, Enqueued: now})
	retries := batches(queue.Op{Kind: queue.KindRelease, Count: 1, NewDue: now + 1000})
	if enqueues != 1 || retries != 2 {
		t.Errorf("%d batches of enqueues and %d of retries, want 1 and 2", enqueues, retries)
	}
}
