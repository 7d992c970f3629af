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

// SetConcurrent marks h as belonging to a worker that runs several jobs at once.
func (h *Holder) SetConcurrent() { h.concurrent = true }

// Concurrent reports whether h is a concurrent holder. The goroutine that calls SetConcurrent may call it without the
// lock.
func (h *Holder) Concurrent() bool { return h.concurrent }

// repeaters holds the IDs of the suspects that a concurrent holder has crashed with. It is not persisted: losing an
// entry costs one more crash, but no attempt.
type repeaters map[uint64]bool

// noteSuspect tracks the repeaters: messages that were suspected more than once of crashing a worker. Call it before
// marking msg as a suspect.
func (t *ruleTable) noteSuspect(msg *Message) {
	if !msg.Suspect() {
		delete(t.repeaters, msg.ID) // an entry may be left from before a redrive cleared the mark
		return
	}

	// Start over when the map is full. A lost entry costs one more crash, but no attempt.
	if t.repeaters == nil || len(t.repeaters) >= maxRepeaters {
		t.repeaters = repeaters{}
	}
	t.repeaters[msg.ID] = true
}

// noteLapse is called when a lease expires. If the worker has survived, the message need no longer run alone.
func (t *ruleTable) noteLapse(reservation *Reservation) {
	if t != nil && reservation.workerSurvived() {
		delete(t.repeaters, reservation.Msg.ID)
	}
}

// runsAlone reports whether msg may have crashed a worker, and must be the only job that holder runs.
func (t *ruleTable) runsAlone(holder *Holder, msg *Message) bool {
	if !t.needsIsolation(msg) {
		return false
	}

	// A worker that runs several jobs at once isolates only a message that was suspected repeatedly.
	return !holder.concurrent || t.repeaters[msg.ID]
}

// mustSkipSuspect reports whether holder must pass over msg, the head of its queue, and the suspects behind it.
func (t *ruleTable) mustSkipSuspect(holder *Holder, msg *Message, monotonicNow time.Duration) bool {
	return monotonicNow < holder.process().skipsUntil() && t.needsIsolation(msg)
}

// skipsUntil returns the monotonic time until which p skips suspects because it is running one, or 0 if it is not.
// Without a time limit, long jobs that a deploy has killed together would run one after another.
func (p *process) skipsUntil() time.Duration {
	if p.concurrentSuspect == nil {
		return 0
	}
	return p.concurrentSuspect.since + isolationWait
}

// firstUnsuspected returns the first ready message of q that is not suspected of crashing a worker. It returns nil if
// there is none, if too many suspects precede it, or if messages must first be read from disk.
func (q *Queue) firstUnsuspected() (msg *Message, needsDiskRead bool) {
	msg, needsDiskRead = q.firstReady()
	if msg == nil || !msg.Suspect() {
		return msg, needsDiskRead
	}

	result := q.searchUnsuspected()
	needsDiskRead = result.readUngrouped || result.readGroup != nil || result.readMoreGroups
	return result.message, needsDiskRead
}

// searchResult is a message, or else what must be read from the tree to find one.
type searchResult struct {
	message        *Message
	readUngrouped  bool   // read more of the ungrouped messages
	readGroup      *group // read more of this group
	readMoreGroups bool   // look for further groups
}

// searchUnsuspected looks for the next ready message of q that is not suspected of crashing a worker. The result is
// that message, or else says what to read from disk before searching again. It is empty if nothing was found and no
// read would help.
//
// maxSuspectCost bounds the search.
func (q *Queue) searchUnsuspected() searchResult {
	var cost uint32 // the messages examined so far; a large one counts as several

	// Search the messages without a group. Those on disk matter if memory has no match, or if they may precede it.
	ungrouped, tooCostly := q.firstUnsuspectedIn(&q.ready, &cost)
	mustReadUngrouped := !tooCostly && q.mayHaveColdBefore(ungrouped)
	if mustReadUngrouped {
		return searchResult{readUngrouped: true}
	}

	if q.groups == nil || q.groups.rests.full {
		return searchResult{message: ungrouped}
	}

	// Deliveries alternate between the messages without a group and those with one.
	if ungrouped != nil && q.groups.ungroupedNext {
		return searchResult{message: ungrouped}
	}

	if result, found := q.searchGroupsInTurn(&cost); found {
		return result
	}

	// The groups in memory have nothing to offer.
	if ungrouped != nil {
		return searchResult{message: ungrouped}
	}
	if cost < maxSuspectCost && !q.groups.allGroupsKnown() {
		return searchResult{readMoreGroups: true}
	}
	return searchResult{}
}

// searchGroupsInTurn searches q's groups, in delivery order, for a message that is not suspected of crashing a worker.
// decided is true if it has found one, or a group that must be read from disk first. It adds its work to cost and gives
// up at maxSuspectCost, but always examines the first group.
func (q *Queue) searchGroupsInTurn(cost *uint32) (result searchResult, decided bool) {
	const maxGroups = maxSuspectCost

	q.groups.eachInTurn(maxGroups, func(grp *group) (more bool) {
		found, readIsUseless := q.firstUnsuspectedIn(&grp.ready, cost)
		switch {
		case found != nil && grp.coldFrom.isAfter(found): // none of the group's cold messages can come before it
			result = searchResult{message: found}
			decided = true
		case !readIsUseless && grp.mayHaveCold():
			result = searchResult{readGroup: grp}
			decided = true
		}

		return !decided && *cost < maxSuspectCost
	})

	return result, decided
}

// firstUnsuspectedIn returns the first message in ready that is not suspected of crashing a worker, or nil. It adds its
// work to cost. blocked means that loading more messages would not help, because a suspect holds up an ordered group or
// cost has reached maxSuspectCost.
func (q *Queue) firstUnsuspectedIn(ready *lane, cost *uint32) (found *Message, blocked bool) {
	ready.scan(func(next *Message) bool {
		if !next.Suspect() {
			found = next
		} else if q.inOrderedGroup(next) {
			blocked = true // nothing may overtake it
		}

		*cost += 1 + next.Size/skipUnit // a large message counts as several
		decided := found != nil || blocked
		return !decided && *cost < maxSuspectCost
	})

	gaveUp := found == nil && *cost >= maxSuspectCost
	return found, blocked || gaveUp
}

// inOrderedGroup reports whether msg, which must have fields, is in a group that is delivered strictly in order.
func (q *Queue) inOrderedGroup(msg *Message) bool {
	if msg.fields.GroupHash == 0 {
		return false // it has no group
	}

	limit := cmp.Or(msg.fields.GroupLimit, q.groups.defaultLimit)
	return limit == settings.GroupOrdered
}

// nextNonSuspect returns the next ready message of q that is not suspected of crashing a worker, or nil. refill means
// that the search is unfinished, usually because it needs a disk read.
func (ix *Index) nextNonSuspect(q *Queue) (msg *Message, refill bool) {
	msg, refill = ix.nextReady(q, true /* skipSuspects */)
	if refill {
		// Make the get give up eventually, in case suspects are evicted as fast as they are loaded.
		ix.chargeSkipBudget(q, refillCost)
	}
	return msg, refill
}
