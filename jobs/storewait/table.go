package storewait

import (
	"container/list"
	"time"
)

const (
	// Lifetime is how long a hint lasts unless it is repeated. A worker's pause takes at most a minute.
	Lifetime = 90 * time.Second

	// maxPerSession keeps one connection from filling the table.
	maxPerSession = 256

	// hintCost is the memory of a hint without its strings. It includes a map, in case its session has no other hint.
	hintCost = 600
)

// Table holds at most one hint for each session and queue. A session is any comparable value, and times are those of a
// monotonic clock. The zero value is an empty table. It is not safe for concurrent use.
type Table struct {
	bySession map[any]map[string]*list.Element // the inner key is the queue
	byExpiry  list.List                        // of *entry, the next to expire first
	bytes     int64
}

type entry struct {
	Hint
	session any
	expires time.Duration
}

func (h *Hint) bytes() int64 {
	return hintCost + int64(len(h.Queue)+len(h.Store)+len(h.Address)+len(h.User)+len(h.Name))
}

// Bytes returns the table's memory.
func (t *Table) Bytes() int64 { return t.bytes }

// Set replaces the session's hint for hint.Queue. A repeated hint keeps its Since. The new hint is dropped if the
// session has too many, or if the table would exceed maxBytes.
func (t *Table) Set(session any, hint Hint, now time.Duration, maxBytes int64) {
	t.expire(now)

	if element := t.bySession[session][hint.Queue]; element != nil {
		if previous := element.Value.(*entry); previous.Store == hint.Store {
			hint.Since = previous.Since
		}
		t.remove(element)
	}
	if len(t.bySession[session]) == maxPerSession || t.bytes+hint.bytes() > maxBytes {
		return
	}

	if t.bySession == nil {
		t.bySession = make(map[any]map[string]*list.Element)
	}
	if t.bySession[session] == nil {
		t.bySession[session] = make(map[string]*list.Element)
	}

	t.bySession[session][hint.Queue] = t.byExpiry.PushBack(&entry{Hint: hint, session: session, expires: now + Lifetime})
	t.bytes += hint.bytes()
}

// Withdraw removes the session's hint for a queue, if it has one.
func (t *Table) Withdraw(session any, queue string) {
	if element := t.bySession[session][queue]; element != nil {
		t.remove(element)
	}
}

// WithdrawAll removes all hints of a session.
func (t *Table) WithdrawAll(session any) {
	for _, element := range t.bySession[session] {
		t.remove(element)
	}
}

// Clear removes all hints.
func (t *Table) Clear() { *t = Table{} }

// List returns the hints that have not expired.
func (t *Table) List(now time.Duration) []Hint {
	t.expire(now)

	hints := make([]Hint, 0, t.byExpiry.Len())
	for element := t.byExpiry.Front(); element != nil; element = element.Next() {
		hints = append(hints, element.Value.(*entry).Hint)
	}
	return hints
}

// expire removes the hints that have not been repeated in time.
func (t *Table) expire(now time.Duration) {
	for t.byExpiry.Len() > 0 && t.byExpiry.Front().Value.(*entry).expires <= now {
		t.remove(t.byExpiry.Front())
	}
}

// remove deletes a hint. It drops the maps that become empty, because a map never shrinks.
func (t *Table) remove(element *list.Element) {
	removed := t.byExpiry.Remove(element).(*entry)
	t.bytes -= removed.bytes()

	delete(t.bySession[removed.session], removed.Queue)
	if len(t.bySession[removed.session]) == 0 {
		delete(t.bySession, removed.session)
	}
	if len(t.bySession) == 0 {
		t.bySession = nil
	}
}
