package queue

import (
	"cmp"
	"time"

	"qserver/storage/settings"
)

// A suspect is a message that may have crashed its worker, and is normally delivered alone (see suspect.go). A
// concurrent holder runs several jobs at once, so that would leave most of its capacity idle. Instead, it gets one
// suspect at a time alongside other messages, and skips further suspects until skipsUntil. If it crashes, the suspect
// may still be innocent. That delivery is not counted either, but from then on the message is delivered alone.

const (
	maxSuspectCost = 8192 // of the suspects that one read skips; see skipUnit
	maxRepeaters   = 4096
	refillCost     = maxSkipCost / 16
)

// SetConcurrent makes h a concurrent holder.
func (h *Holder) SetConcurrent() { h.concurrent = true }

// Concurrent reports whether h is a concurrent holder. The goroutine that calls SetConcurrent may call it without the
// lock.
func (h *Holder) Concurrent() bool { return h.concurrent }

// repeaters holds the IDs of the suspects that a concurrent holder has crashed with. It is not persisted: losing an
// entry costs one more crash, but no attempt.
type repeaters map[uint64]bool

// noteSuspect is called before m is marked as a suspect. If m already is one, it becomes a repeater.
func (t *ruleTable) noteSuspect(m *Message) {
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
func (t *ruleTable) runsAlone(h *Holder, m *Message) bool {
	return t.needsIsolation(m) && (!h.concurrent || t.repeaters[m.ID])
}

// mustSkipSuspect reports whether h must pass over m, the head of its queue, and the suspects behind it.
func (t *ruleTable) mustSkipSuspect(h *Holder, m *Message, mono time.Duration) bool {
	return mono < h.process().skipsUntil() && t.needsIsolation(m)
}

// skipsUntil is when p may start a further suspect, on the monotonic clock. Without a limit, long jobs that a deploy
// has killed together would run one after another.
func (p *process) skipsUntil() time.Duration {
	if p.concurrentSuspect == nil {
		return 0
	}
	return p.concurrentSuspect.since + isolationWait
}

// firstUnsuspected is like firstReady, but passes over suspects. If there are too many, it finds nothing.
func (q *Queue) firstUnsuspected() (m *Message, refill bool) {
	m, refill = q.firstReady()
	if m == nil || !m.Suspect() {
		return m, refill
	}
	m, refill, cold, sweep := q.searchUnsuspected()
	return m, refill || cold != nil || sweep
}

// searchUnsuspected returns the first message that is no suspect, or else what must be read to find it: the ungrouped
// messages (refill), coldGroup, or further groups (sweep).
func (q *Queue) searchUnsuspected() (m *Message, refill bool, coldGroup *group, sweep bool) {
	var cost uint32 // of all lanes together
	m, blocked := q.searchLane(&q.ready, &cost)
	if !blocked && q.mayHaveColdBefore(m) {
		return nil, true, nil, false
	}

	r := q.ring
	if r == nil || (m != nil && r.ungroupedNext) {
		return m, false, nil, false
	}

	// Try the groups in turn. A message counts only if none of its group's cold messages may come before it.
	r.eachInTurn(maxSuspectCost, func(g *group) bool {
		switch found, blocked := q.searchLane(&g.ready, &cost); {
		case g.coldFrom.isAfter(found):
			m = found
		case !blocked && g.coldFrom != noCold:
			m, coldGroup = nil, g
		default:
			return cost < maxSuspectCost
		}
		return false
	})

	// A sweep is needed if the known groups gave nothing, some budget is left, and the tree may have further groups.
	foundNothing := m == nil && coldGroup == nil
	sweep = foundNothing && cost < maxSuspectCost && !r.allGroupsKnown()
	return m, false, coldGroup, sweep
}

// searchLane returns the first message of l that is no suspect, and adds its work to cost. blocked means that reading
// more of the lane would not help, because its group is ordered or cost has reached maxSuspectCost.
func (q *Queue) searchLane(l *lane, cost *uint32) (found *Message, blocked bool) {
	l.scan(func(next *Message) bool {
		if !next.Suspect() {
			found = next
		} else if next.fields.GroupHash != 0 && cmp.Or(next.fields.GroupLimit, q.ring.limit) == settings.GroupOrdered {
			blocked = true // nothing may overtake it
		}
		*cost += 1 + next.Size/skipUnit
		return found == nil && !blocked && *cost < maxSuspectCost
	})
	return found, blocked || (found == nil && *cost >= maxSuspectCost)
}

// nextNonSuspect is like Head, but passes over suspects.
func (ix *Index) nextNonSuspect(q *Queue) (m *Message, refill bool) {
	m, refill = ix.nextReady(q, true)
	if refill {
		ix.catalog.bytes.ensureConsumers(q)
		q.consumers.skipCost += refillCost // ends a read whose suspects are evicted as fast as they are loaded
	}
	return m, refill
}
