package queue

import (
	"cmp"

	"qserver/storage/settings"
)

// A concurrent holder runs its messages in several slots, and would waste all but one on a suspect that is delivered alone. It gets one
// suspect at a time beside other messages instead, and meanwhile skips the other suspects. If it crashes, its suspect may still be
// innocent. That delivery is not counted either, and the message is from then on delivered alone, as suspect.go describes.

const (
	maxSuspectCost = 8192 // of the suspects that one read skips; see skipUnit
	maxRepeaters   = 4096 // a crash adds only one
	refillCost     = maxSkipCost / 16
)

// SetConcurrent makes h a concurrent holder.
func (h *Holder) SetConcurrent() { h.concurrent = true }

// Concurrent reports whether h is one. The goroutine that calls SetConcurrent needs no lock for it.
func (h *Holder) Concurrent() bool { return h.concurrent }

// repeaters has the IDs of the suspects that a concurrent holder has crashed with. It is not stored: to forget one costs a further
// crash, but no attempt.
type repeaters map[uint64]bool

// noteSuspect is called before m, which may be a suspect already, is marked as one.
func (ix *Index) noteSuspect(m *Message) {
	t := ix.rules
	if !m.Suspect() {
		delete(t.repeaters, m.ID) // it was redriven
		return
	}
	if t.repeaters == nil || len(t.repeaters) >= maxRepeaters {
		t.repeaters = repeaters{}
	}
	t.repeaters[m.ID] = true
}

// runsAlone reports whether m is a suspect that h gets only alone.
func (ix *Index) runsAlone(h *Holder, m *Message) bool {
	return ix.isolated(m) && (!h.concurrent || ix.rules.repeaters[m.ID])
}

// skips reports whether h must pass over m, the head of its queue, and the suspects behind it.
func (ix *Index) skips(h *Holder, m *Message) bool {
	return h.hasBeside && ix.isolated(m)
}

// firstUnsuspected is like first, but passes over suspects. If there are too many, it finds nothing.
// It searches other message groups only as far as they are in memory.
func (q *Queue) firstUnsuspected() (m *Message, refill bool) {
	if m, refill = q.first(); m == nil || !m.Suspect() {
		return m, refill
	}
	var cost uint32
	search := func(l *lane) (found *Message) {
		l.scan(func(next *Message) bool {
			if !next.Suspect() {
				found = next
			} else if next.more.GroupHash != 0 && cmp.Or(next.more.GroupLimit, q.ring.limit) == settings.GroupOrdered {
				return false // nothing may overtake it
			}
			cost += 1 + next.Size/skipUnit
			return found == nil && cost < maxSuspectCost
		})
		return found
	}
	if m = search(&q.ready); (m != nil || cost < maxSuspectCost) && q.coldBefore(m) {
		return nil, true
	}
	if r := q.ring; r != nil && (m == nil || !r.ungroupedNext) {
		r.eachInTurn(func(g *group) bool {
			found := search(&g.ready)
			if g.coldFrom.follows(found) {
				m = found
			}
			return !g.coldFrom.follows(found) && cost < maxSuspectCost
		})
	}
	return m, false
}

// behindSuspects is like Head, but passes over suspects.
func (ix *Index) behindSuspects(q *Queue) (m *Message, refill bool) {
	if m, refill = ix.head(q, true); refill {
		ix.addConsumers(q)
		q.consumers.skipCost += refillCost // ends a read whose suspects are evicted as fast as they are loaded
	}
	return m, refill
}
