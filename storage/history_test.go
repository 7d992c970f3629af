package storage_test

import (
	"cmp"
	"errors"
	"fmt"
	"hash/maphash"
	"iter"
	"maps"
	"slices"

	"qserver/storage"
)

// history is what a store was told, record by record. A crash may cut off its end, so what is found afterwards must be
// what the history says up to some record, no more, no less and nothing in between.
type history struct {
	live   map[uint64]message // as of the last event, and
	dead   map[uint64]message // the dead letters
	events []event

	batchOf  map[uint64]storage.BatchName // by message
	batchLSN map[storage.BatchName]uint64 // of its last event in this life
}

type message struct {
	id    uint64
	queue string
	body  string
	pri   uint32
	dedup string
	group string
	key   string
	batch storage.BatchName // only for history.enqueue
	died  uint64            // LSN of the record that made it a dead letter; 0: it is none

	expired bool // it died of that. If a crash loses the record, the next start writes another, so died is not compared.
}

// event is the state behind one record: numbers only, so that a long history stays small.
type event struct {
	lsn    uint64
	totals totals
	digest uint64 // of the live messages and the dead letters, in any order
	dedup  string // a key that is taken from here on, and its queue
	queue  string

	batches map[storage.BatchName]storage.BatchStatus // the unfinished ones
}

type totals struct{ Enqueued, Acked, Purged, Live, Dead, Bytes int64 }

var hashSeed = maphash.MakeSeed()

func (m *message) hash() uint64 {
	var h maphash.Hash
	h.SetSeed(hashSeed)
	died := m.died
	if m.expired {
		died = 0
	}
	fmt.Fprintf(&h, "%d %s %d %d %t %s %s ", m.id, m.queue, m.pri, died, m.expired, m.group, m.key)
	h.WriteString(m.body)
	return h.Sum64()
}

func newHistory() *history {
	return &history{live: make(map[uint64]message), dead: make(map[uint64]message), events: []event{{}},
		batchOf: make(map[uint64]storage.BatchName), batchLSN: make(map[storage.BatchName]uint64)}
}

// clone returns a history that goes on independently from its first n events on.
func (h *history) clone(n int, found []message) *history {
	c := newHistory()
	c.events = h.events[:n:n]
	c.batchOf = maps.Clone(h.batchOf)
	for _, m := range found {
		if m.died != 0 {
			c.dead[m.id] = m
		} else {
			c.live[m.id] = m
		}
	}
	return c
}

// add appends the event of the record lsn, which changed what change changes.
func (h *history) add(lsn uint64, change func(e *event)) {
	e := h.events[len(h.events)-1]
	e.lsn, e.dedup = lsn, ""
	change(&e)
	h.events = append(h.events, e)
}

func (h *history) enqueue(lsn uint64, m message) {
	h.live[m.id] = m
	h.add(lsn, func(e *event) {
		e.totals.Enqueued++
		e.totals.Live++
		e.totals.Bytes += int64(len(m.body))
		e.digest += m.hash()
		e.dedup, e.queue = m.dedup, m.queue
	})
	h.batchOf[m.id] = m.batch
	h.changeBatch(h.batchOf[m.id], func(b *storage.BatchStatus) { b.Total++; b.Pending++ })
}

func (h *history) ack(lsn, id uint64) {
	m := h.live[id]
	delete(h.live, id)
	h.add(lsn, func(e *event) {
		e.totals.Acked++
		e.totals.Live--
		e.totals.Bytes -= int64(len(m.body))
		e.digest -= m.hash()
	})
	h.changeBatch(h.batchOf[id], func(b *storage.BatchStatus) { b.Pending--; b.Done++ })
}

func (h *history) replace(lsn, id uint64, body string) {
	m := h.live[id]
	n := m
	n.body = body
	h.live[id] = n
	h.add(lsn, func(e *event) {
		e.totals.Bytes += int64(len(n.body)) - int64(len(m.body))
		e.digest += n.hash() - m.hash()
	})
}

func (h *history) bury(lsn, id uint64, expired bool) {
	m := h.live[id]
	delete(h.live, id)
	n := m
	n.died, n.expired = lsn, expired
	h.dead[id] = n
	h.add(lsn, func(e *event) {
		e.totals.Live--
		e.totals.Dead++
		e.totals.Bytes -= int64(len(m.body))
		e.digest += n.hash() - m.hash()
	})
	h.changeBatch(h.batchOf[id], func(b *storage.BatchStatus) { b.Pending--; b.Dead++ })
}

// deadOf returns the dead letters of a queue in the order in which they died.
func (h *history) deadOf(queue string) (dead []message) {
	for _, m := range h.dead {
		if m.queue == queue {
			dead = append(dead, m)
		}
	}
	slices.SortFunc(dead, func(a, b message) int { return cmp.Compare(a.died, b.died) })
	return dead
}

// undie ends a dead letter: it is a live message of a queue again, or removed if there is none.
func (h *history) undie(lsn uint64, m message, queue string) {
	delete(h.dead, m.id)
	n := m
	n.queue, n.died, n.expired = queue, 0, false
	if queue != "" {
		h.live[m.id] = n
	}
	h.add(lsn, func(e *event) {
		e.totals.Dead--
		e.digest -= m.hash()
		if queue != m.queue {
			e.totals.Purged++
		}
		if queue == "" {
			return
		}
		if queue != m.queue {
			e.totals.Enqueued++
		}
		e.totals.Live++
		e.totals.Bytes += int64(len(m.body))
		e.digest += n.hash()
	})
	if queue != "" {
		h.changeBatch(h.batchOf[m.id], func(b *storage.BatchStatus) { b.Dead--; b.Pending++ })
	}
}

// move moves a live message to another queue, or removes it if there is none.
func (h *history) move(lsn, id uint64, queue string) {
	m := h.live[id]
	delete(h.live, id)
	n := m
	if n.queue = queue; queue != "" {
		h.live[id] = n
	}
	h.add(lsn, func(e *event) {
		e.totals.Purged++
		e.digest -= m.hash()
		if queue != "" {
			e.totals.Enqueued++
			e.digest += n.hash()
			return
		}
		e.totals.Live--
		e.totals.Bytes -= int64(len(m.body))
	})
	if queue == "" {
		h.changeBatch(h.batchOf[id], func(b *storage.BatchStatus) { b.Pending--; b.Removed++ })
	}
}

func (h *history) purge(lsn uint64, queue string) {
	var gone []message
	for id, m := range h.live {
		if m.queue == queue {
			gone = append(gone, m)
			delete(h.live, id)
		}
	}
	h.add(lsn, func(e *event) {
		for i := range gone {
			e.totals.Purged++
			e.totals.Live--
			e.totals.Bytes -= int64(len(gone[i].body))
			e.digest -= gone[i].hash()
		}
	})
	for _, m := range gone {
		h.changeBatch(h.batchOf[m.id], func(b *storage.BatchStatus) { b.Pending--; b.Removed++ })
	}
}

// upTo is how many events there are up to the record lsn.
func (h *history) upTo(lsn uint64) int {
	n, _ := slices.BinarySearchFunc(h.events, lsn+1, func(e event, lsn uint64) int { return cmp.Compare(e.lsn, lsn) })
	return n
}

func totalsOf(st storage.QueueStats) totals {
	return totals{st.TotalItems, st.TotalAcked, st.TotalPurged, st.Items, st.Dead, st.Bytes}
}

// match finds a state that the found messages, totals and batches are, among those behind the events from, …, len(events).
func (h *history) match(from int, found []message, s *storage.Store) (n int, err error) {
	st, batches := s.Stats().QueueStats, batchStatuses(s)
	got := totalsOf(st)
	var digest uint64
	for i := range found {
		digest += found[i].hash()
	}
	if int64(len(found)) != st.Items+st.Dead {
		return 0, fmt.Errorf("%d messages and %d dead letters are counted, %d can be had", st.Items, st.Dead, len(found))
	}
	for n = len(h.events); n >= max(from, 1); n-- {
		if e := &h.events[n-1]; e.totals == got && e.digest == digest && maps.Equal(e.batches, batches) {
			return n, nil
		}
	}
	for n = len(h.events); n > 0; n-- {
		if e := &h.events[n-1]; e.totals == got && e.digest == digest && maps.Equal(e.batches, batches) {
			return 0, fmt.Errorf("lost: the state is that behind event %d, and %d of %d were promised", n, from, len(h.events))
		}
	}
	return 0, fmt.Errorf("no state that ever was: %+v; the promised one is %+v, the last one %+v",
		got, h.events[max(from, 1)-1].totals, h.events[len(h.events)-1].totals)
}

// takeAll reserves every message of the store, which no one else uses, and returns them. Their order must be right.
func takeAll(s *storage.Store) ([]message, error) {
	var live []message
	c := s.NewSession()
	defer c.Close()
	for _, q := range s.Queues("", 0) {
		lasts, lastOrders := map[string]message{}, map[string]uint64{} // by group
		byKey := map[string]uint64{}                                   // asked before the messages are in memory
		for _, key := range modelKeys {
			if info, err := c.KeyInfo([]byte(q.Name), key); err == nil {
				byKey[key] = info.ID
			}
		}
		for n := q.Items; ; n-- {
			d, ok, err := c.Reserve([]byte(q.Name), storage.ReserveOptions{})
			if err != nil {
				return nil, err
			}
			if !ok {
				break
			}
			if n == 0 {
				return nil, fmt.Errorf("queue %s has more messages than its count of %d", q.Name, q.Items)
			}
			info, err := c.Info([]byte(q.Name), storage.Pick{})
			if err != nil {
				return nil, err
			}
			m := message{id: d.ID, queue: q.Name, body: string(d.Body), pri: priOf(string(d.Body)), group: info.Group, key: info.Key}
			last, lastOrder := lasts[m.group], lastOrders[m.group]
			order := max(m.id, storage.PositionOf(s, q.Name, m.id))
			if last.id != 0 && (m.pri < last.pri || m.pri == last.pri && order <= lastOrder) {
				return nil, fmt.Errorf("queue %s: message %d (priority %d) after %d (priority %d)", q.Name, m.id, m.pri, last.id, last.pri)
			}
			lasts[m.group], lastOrders[m.group] = m, order
			live = append(live, m)
		}
		for _, key := range modelKeys {
			if want := newestWithKey(slices.Values(live), q.Name, key); byKey[key] != want {
				return nil, fmt.Errorf("queue %s: key %s leads to message %d, want %d", q.Name, key, byKey[key], want)
			}
		}
	}
	return live, nil
}

// newestWithKey returns an ID, or 0.
func newestWithKey(live iter.Seq[message], queue, key string) (id uint64) {
	for m := range live {
		if m.queue == queue && m.key == key {
			id = max(id, m.id)
		}
	}
	return id
}

// allDead returns the dead letters of the store.
func allDead(s *storage.Store) (dead []message, err error) {
	for _, q := range s.Queues("", 0) {
		rows, err := storage.DeadRows(s, q.Name)
		if err != nil {
			return nil, err
		}
		for i := range rows {
			d := &rows[i]
			dead = append(dead, message{id: d.ID, queue: q.Name, body: string(d.Body), pri: priOf(string(d.Body)), died: d.Died, group: d.More.GroupName,
				key: d.More.Key, expired: d.HasExpired()})
		}
	}
	return dead, nil
}

// bodyOf makes a body that says what it is; priOf reads the priority back.
func bodyOf(queue string, pri uint32, n, size int) string {
	b := fmt.Appendf(nil, "%d %s %d ", pri, queue, n)
	for len(b) < size {
		b = fmt.Appendf(b, "%x", n*len(b))
	}
	return string(b)
}

func priOf(body string) (pri uint32) {
	fmt.Sscanf(body, "%d", &pri)
	return pri
}

// countsError says what is wrong with the counts of a store.
func countsError(s *storage.Store) error {
	for _, q := range s.Queues("", 0) {
		if err := queueError(q); err != nil {
			return err
		}
	}
	return errors.Join(queueError(s.Stats().QueueStats), storage.StagedCounts(s))
}

func queueError(q storage.QueueStats) error {
	for _, n := range []int64{q.Items, q.Ready, q.Delayed, q.Reserved, q.Dead, q.Bytes, q.Waiters} {
		if n < 0 {
			return fmt.Errorf("queue %q: a count below zero: %+v", q.Name, q)
		}
	}
	if q.Items != q.Ready+q.Delayed+q.Reserved || q.TotalItems != q.TotalAcked+q.TotalPurged+q.TotalExpired+q.Items+q.Dead {
		return fmt.Errorf("queue %q: I9 does not hold: %+v", q.Name, q)
	}
	return nil
}
