package queue

import (
	"slices"
	"unsafe"
)

// This file reports the signs that plain_ack_signs.go finds, and withdraws those that their client disproves. That ends
// the queue's problem, but lowers no counter, because counters are exported as metrics.

const (
	unsafeReportEvery = 60_000 // ms: a queue is logged once per interval
	maxUnsafeReports  = 100    // queues between two calls of TakeUnsafeAcks
	maxRecentWarnings = 16     // clients in a recentWarnings
)

// evidence is what a reply shows about its client, from weak to strong.
type evidence uint8

const (
	noEvidence evidence = iota
	anyReply
	firstProofOfPrefetching // that it prefetches
	caughtUp                // it prefetches, and has answered every delivery
	unattainable
)

// evidenceToDisprove returns what a client must show for a warning about its acks to be withdrawn. sign is the behavior
// that caused the warning. Some warnings are never withdrawn.
func evidenceToDisprove(sign string) evidence {
	switch sign {
	case signNoAcks:
		return anyReply
	case signIdle:
		return firstProofOfPrefetching
	case signGrowing: // one repeated ack does not explain many skipped jobs
		return caughtUp
	}
	return unattainable
}

// CountRefusedAck records a warning about an ack that the server has refused because it has no receipt or tag. With
// noreply, nothing else would reveal the refusal.
func (ix *Index) CountRefusedAck(holder *Holder, q *Queue) {
	ix.unsafeAcks.reportIfAny(holder, q, signRefused, ix.now)
}

// UnsafeAck is a sign that a client's plain acks may delete the wrong jobs. It is immutable.
type UnsafeAck struct {
	Queue  string
	Client Client
	Sign   string // what the client did, as in "acked on a connection that held no job"
	At     int64  // Unix ms
}

// NeverAcks reports whether the client sends no acks at all, as if a get removed its job.
func (u *UnsafeAck) NeverAcks() bool { return u.Sign == signNoAcks }

// recentWarnings has the last sign of each of a few clients, oldest first, so that withdrawing one leaves the others
// reported.
type recentWarnings []*UnsafeAck

// replace removes the warning old and adds latest, either of which may be nil. If the list is full, the oldest warning
// makes room. It returns the newest warning, or nil.
func (s *recentWarnings) replace(old, latest *UnsafeAck) *UnsafeAck {
	*s = slices.DeleteFunc(*s, func(warning *UnsafeAck) bool { return warning == old })

	if latest != nil {
		excess := max(0, len(*s)+1-maxRecentWarnings)
		*s = slices.Delete(*s, 0, excess)
		*s = append(*s, latest)
	}

	if len(*s) == 0 {
		return nil
	}
	return (*s)[len(*s)-1]
}

// bytes returns the approximate memory of the list and of its warnings.
func (s recentWarnings) bytes() int64 {
	const pointerBytes = int64(unsafe.Sizeof(s[0]))
	total := int64(cap(s)) * pointerBytes
	for _, warning := range s {
		total += int64(unsafe.Sizeof(*warning)) + warning.Client.textBytes()
	}
	return total
}

// unsafeAckReports has the signs of all queues. A sign also decides the fate of its client's provisional dead letters.
type unsafeAckReports struct {
	recent   recentWarnings
	unlogged []*UnsafeAck // for TakeUnsafeAcks

	catalog         *catalog
	stats           *statistics
	provisionalDead *provisionalDeadLetters
}

// reportIfAny records a warning about the client's acks, unless sign is noSign. It is small enough to be inlined into
// every get and ack.
func (s *unsafeAckReports) reportIfAny(holder *Holder, q *Queue, sign string, now int64) {
	if sign != noSign {
		s.report(holder, q, sign, now)
	}
}

// report records a sign that the acks of holder's client on q may delete the wrong jobs. sign says what the client did,
// in words for operators, and now is in Unix ms.
func (s *unsafeAckReports) report(holder *Holder, q *Queue, sign string, now int64) {
	latest := &UnsafeAck{Queue: q.Name, Sign: sign, At: now}
	if holder.Client != nil {
		latest.Client = *holder.Client
	}

	var previous *UnsafeAck
	if list := holder.listFor(q); list != nil {
		previous = s.swapWarning(list, latest)
	}

	s.catalog.bytes.ensureConsumers(q) // allocates q.consumers on first use
	s.queueForLog(q, latest)
	q.consumers.UnsafeAcks++
	s.stats.UnsafeAcks++
	s.replace(q, previous, latest) // only a client's latest sign is shown
}

// swapWarning stores latest as the current warning that the acks of list's client may delete the wrong jobs. It returns
// the warning that latest replaces, or nil.
func (s *unsafeAckReports) swapWarning(list *deliveryList, latest *UnsafeAck) (previous *UnsafeAck) {
	previous = list.ackWarning
	list.ackWarning = latest
	// A client can clear its warning by later replies (see evidenceToDisprove). Keep the stricter condition, so that a
	// mild warning does not make an earlier, serious one easier to clear.
	list.evidenceToWithdraw = max(list.evidenceToWithdraw, evidenceToDisprove(latest.Sign))

	// The jobs that the client seemed to skip became provisional dead letters: they raise no alert, and a late ack
	// removes them. The warning makes them permanent. If the client was only idle, its acks may still come, so the jobs
	// stay removable and only the statistics count them as dead.
	if latest.Sign != signIdle {
		s.provisionalDead.finalizeList(list)
	} else if previous == nil {
		s.provisionalDead.countListAsOrdinary(list)
	}

	return previous
}

// queueForLog schedules a log line for a warning that a client's acks may delete the wrong jobs, at most once per queue
// and interval.
func (s *unsafeAckReports) queueForLog(q *Queue, warning *UnsafeAck) {
	interval := warning.At / unsafeReportEvery
	alreadyLogged := interval == q.consumers.signLogged
	if alreadyLogged || len(s.unlogged) >= maxUnsafeReports {
		return
	}

	s.unlogged = append(s.unlogged, warning)
	q.consumers.signLogged = interval
}

// withdraw removes the warning about the acks of list's client, which has proved it wrong.
func (s *unsafeAckReports) withdraw(list *deliveryList) {
	// The client was slow rather than idle. Raise its limit, so that the next such pause causes no warning.
	if list.ackWarning.Sign == signIdle {
		list.watch.slowestAck = list.watch.idleLimit()
	}

	s.replace(list.queue, list.ackWarning, nil)
	list.ackWarning = nil
	list.evidenceToWithdraw = noEvidence
}

// replace swaps old for latest in the recent warnings of q and of the server, and sets each LastUnsafeAck to the newest
// warning left. old and latest may be nil.
func (s *unsafeAckReports) replace(q *Queue, old, latest *UnsafeAck) {
	consumers := q.consumers
	bytesBefore := consumers.signs.bytes()
	consumers.LastUnsafeAck = consumers.signs.replace(old, latest)
	s.stats.LastUnsafeAck = s.recent.replace(old, latest)

	if s.catalog.byName[q.Name] == q { // a forgotten queue is no longer accounted for
		s.catalog.bytes.statistics += consumers.signs.bytes() - bytesBefore
	}
}

// TakeUnsafeAcks returns and clears the warnings about unsafe acks that are waiting to be logged.
func (ix *Index) TakeUnsafeAcks() (warnings []*UnsafeAck) {
	warnings = ix.unsafeAcks.unlogged
	ix.unsafeAcks.unlogged = nil
	return warnings
}
