package queue

import (
	"slices"
	"unsafe"
)

// This file reports the signs that plainacksigns.go finds, and withdraws those that their client disproves. That ends the queue's
// problem, but lowers no counter, because counters are exported as metrics.

const (
	unsafeReportEvery = 60_000 // ms: a queue is logged once per interval
	maxUnsafeReports  = 100    // queues between two calls of TakeUnsafeAcks
	signsKept         = 16     // clients in a recentSigns
)

// evidence is what a reply shows about its client, from weak to strong.
type evidence uint8

const (
	noEvidence evidence = iota
	anyReply
	firstProof // that it prefetches
	caughtUp   // it prefetches, and has answered every delivery
	unattainable
)

// disproof returns the evidence that withdraws a sign.
func disproof(sign string) evidence {
	switch sign {
	case signNoAcks:
		return anyReply
	case signIdle:
		return firstProof
	case signGrowing: // one repeated ack does not explain many skipped jobs
		return caughtUp
	}
	return unattainable
}

// CountRefusedAck counts a plain ack that the server refuses. With noreply, nothing else would reveal it.
func (ix *Index) CountRefusedAck(h *Holder, q *Queue) { ix.noteUnsafe(h, q, signRefused) }

// UnsafeAck is a sign that a client's plain acks may delete the wrong jobs. It is immutable.
type UnsafeAck struct {
	Queue  string
	Client Client
	Sign   string // what the client did, as in "acked on a connection that held no job"
	At     int64  // Unix ms
}

// NeverAcks reports whether the client sends no acks at all, as if a get removed its job.
func (u *UnsafeAck) NeverAcks() bool { return u.Sign == signNoAcks }

// recentSigns has the last sign of each of a few clients, oldest first, so that withdrawing one leaves the others reported.
type recentSigns []*UnsafeAck

// replace removes old and adds u, either of which may be nil. It returns the newest sign, or nil.
func (s *recentSigns) replace(old, u *UnsafeAck) *UnsafeAck {
	*s = slices.DeleteFunc(*s, func(x *UnsafeAck) bool { return x == old })
	if u != nil {
		*s = append(slices.Delete(*s, 0, max(0, len(*s)+1-signsKept)), u)
	}
	if len(*s) == 0 {
		return nil
	}
	return (*s)[len(*s)-1]
}

func (s recentSigns) bytes() int64 {
	n := int64(cap(s)) * int64(unsafe.Sizeof(s[0]))
	for _, u := range s {
		n += int64(unsafe.Sizeof(*u)) + u.Client.textBytes()
	}
	return n
}

// noteUnsafe reports a sign, if there is one. It is small enough to be inlined into every get and ack.
func (ix *Index) noteUnsafe(h *Holder, q *Queue, sign string) {
	if sign != noSign {
		ix.reportSign(h, q, sign)
	}
}

func (ix *Index) reportSign(h *Holder, q *Queue, sign string) {
	u := &UnsafeAck{Queue: q.Name, Sign: sign, At: ix.now}
	if h.Client != nil {
		u.Client = *h.Client
	}
	var old *UnsafeAck
	if l := h.list(q); l != nil {
		old, l.sign, l.needs = l.sign, u, max(l.needs, disproof(sign))
		if sign != signIdle {
			ix.finalizeProvisional(l)
		} else if old == nil {
			ix.revealProvisional(l)
		}
	}
	ix.addConsumers(q)
	if interval := ix.now / unsafeReportEvery; interval != q.consumers.signLogged && len(ix.unsafeAcks) < maxUnsafeReports {
		ix.unsafeAcks, q.consumers.signLogged = append(ix.unsafeAcks, u), interval
	}
	q.consumers.UnsafeAcks++
	ix.activity.UnsafeAcks++
	ix.replaceSign(q, old, u)
}

// withdrawSign is called when l's client has disproved its signs.
func (ix *Index) withdrawSign(l *heldList) {
	if l.sign.Sign == signIdle { // the next such pause is no sign
		l.watch.slowest = l.watch.idleLimit()
	}
	ix.replaceSign(l.queue, l.sign, nil)
	l.sign, l.needs = nil, noEvidence
}

func (ix *Index) replaceSign(q *Queue, old, u *UnsafeAck) {
	use := q.consumers
	before := use.signs.bytes()
	use.LastUnsafeAck, ix.activity.LastUnsafeAck = use.signs.replace(old, u), ix.signs.replace(old, u)
	if ix.names[q.Name] == q { // a forgotten queue is no longer accounted for
		ix.queueBytes += use.signs.bytes() - before
	}
}

// TakeUnsafeAcks returns the signs that are to be logged since the last call.
func (ix *Index) TakeUnsafeAcks() (found []*UnsafeAck) {
	found, ix.unsafeAcks = ix.unsafeAcks, nil
	return found
}
