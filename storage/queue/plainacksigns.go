package queue

import (
	"time"
	"unsafe"
)

// This file looks for signs that a client's plain acks, those without a receipt or tag, do not mean the deliveries that they land on. A sign
// changes no reply and no delivery: it is counted, logged and shown as a problem.
//
// Unanswered deliveries alone are no sign, because a client that prefetches has them too, also when a deploy stops it. But such a client has
// a fixed depth, and catches up when the queue is empty. One that skips jobs falls further behind with each, and never catches up.

// The signs, as an operator reads them.
const (
	noSign      = ""
	signNoAcks  = "takes jobs and never acks them"
	signStray   = "acked on a connection that held no job"
	signGrowing = "leaves more and more jobs unanswered"
	signIdle    = "waits for work while it has unanswered jobs"
	signClosed  = "ran out of work and disconnected with unanswered jobs"
	signRefused = "sent an ack that -plain-acks refuses"
)

const (
	levelAcks = 4 // a client that acks this often without going deeper, although it finds messages, has settled on a level

	// The levels that are a sign. A buffer that fills slowly passes through a few, so fewer count only together with running out of work.
	growingLevels  = 5
	strandedLevels = 2

	fillTime = 10 * time.Second // a client that prefetches from a backlog reaches its depth within this time of its first ack

	idleFor    = time.Minute // a client is idle if it has asked in vain for this long,
	idleFactor = 10          // and for this many times as long as its slowest ack took

	lateAckFor = 3_600_000 // ms after a lost connection in which its client may still send the ack on a new one

	// A pool that closes its surplus connections looks like clients that reconnect, but closes the new one too, right after a delivery.
	droppedWithin = 100 * time.Millisecond

	unsafeReportEvery = 60_000 // ms: a queue is logged once per interval
	maxUnsafeReports  = 100    // queues between two calls of TakeUnsafeAcks
)

// ackWatch is what a heldList remembers to find the signs.
type ackWatch struct {
	active  time.Duration // monotonic: the last delivery or reply
	slowest time.Duration // the longest time from active to a plain ack
	filled  time.Duration // monotonic: the end of fillTime; 0 unless the client skips

	depth  int32 // the most unanswered deliveries so far
	acks   uint8 // since depth last rose, up to levelAcks
	levels uint8 // the depths on which the client has settled since it last caught up, up to growingLevels

	plain  bool // the client uses plain acks
	serial bool // it has acked its only delivery without asking for another, which a client that prefetches does not
	missed bool // its last get found nothing
	unsafe bool // it has shown a sign
}

// delivered notes a delivery, with which the client has n unanswered ones.
func (w *ackWatch) delivered(n int, now time.Duration) {
	w.active, w.missed = now, false
	if n == 1 && w.depth > 1 {
		w.levels, w.acks = 0, 0
	}
	if n > int(w.depth) {
		w.depth, w.acks = int32(n), 0
	}
}

// watchAck examines a plain ack for a delivery in l. took is the time since the delivery or reply before it.
func (l *heldList) watchAck(now, took time.Duration) (sign string) {
	w := &l.watch
	w.plain, w.slowest = true, max(w.slowest, took)
	if !l.skips() {
		w.filled = 0
	} else if w.filled == 0 {
		w.filled = now + fillTime
	}
	if w.missed || w.acks == levelAcks {
		return noSign
	}
	w.serial = w.serial || w.depth == 1
	growing := false
	switch w.acks++; w.acks {
	case 1: // the depth has just risen
		growing = l.skips() && now > w.filled
	case levelAcks:
		w.levels = min(w.levels+1, growingLevels)
		growing = w.serial && l.skips() && l.working > 1 || min(int(w.levels), len(l.items)) == growingLevels
	}
	if growing {
		return signGrowing
	}
	return noSign
}

// watchGet examines a get, before its result is known.
func (l *heldList) watchGet(now time.Duration) (sign string) {
	w := &l.watch
	if l.stranded() && now-w.active > max(idleFor, idleFactor*w.slowest) {
		w.active, sign = now, signIdle
	}
	w.missed = true
	return sign
}

// watchClose examines a connection that its client closes. lateAck is Holder.lateAck.
func (l *heldList) watchClose(now time.Duration, lateAck bool) (sign string) {
	if l.stranded() && (l.watch.serial && l.skips() || l.watch.levels >= strandedLevels) {
		return signClosed
	}
	if lateAck && !l.watch.plain && l.working > 0 && now-l.watch.active < droppedWithin {
		return signStray
	}
	return noSign
}

// stranded reports whether a client with plain acks and overlapping deliveries has unanswered ones, although the queue has no more work for it.
func (l *heldList) stranded() bool {
	return l.watch.plain && l.watch.missed && l.working > 0 && l.style != oneAtATime
}

// watchStray examines a plain ack of a holder that has no delivery from q. That happens in a connection pool. It is harmless if no job is
// running, and expected from a client that has just reconnected.
func (ix *Index) watchStray(h *Holder, q *Queue) {
	if q.consumers == nil || q.consumers.Working == 0 {
		return
	}
	if h.list(q) != nil || ix.now-max(1000*int64(q.consumers.orphaned), ix.tookOver) > lateAckFor {
		ix.noteUnsafe(h, q, signStray)
	} else {
		h.lateAck = true
	}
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

func (u *UnsafeAck) bytes() int64 {
	if u == nil {
		return 0
	}
	return int64(unsafe.Sizeof(*u)) + u.Client.textBytes()
}

// noteUnsafe reports a sign, if there is one. It is small enough to be inlined into every get and ack.
func (ix *Index) noteUnsafe(h *Holder, q *Queue, sign string) {
	if sign != noSign {
		ix.reportSign(h, q, sign)
	}
}

func (ix *Index) reportSign(h *Holder, q *Queue, sign string) {
	if l := h.list(q); l != nil {
		l.watch.unsafe = true
		ix.finalizeProvisional(l)
	}
	u := &UnsafeAck{Queue: q.Name, Sign: sign, At: ix.now}
	if h.Client != nil {
		u.Client = *h.Client
	}
	ix.addConsumers(q)
	last := q.consumers.LastUnsafeAck
	if (last == nil || last.At/unsafeReportEvery != ix.now/unsafeReportEvery) && len(ix.unsafeAcks) < maxUnsafeReports {
		ix.unsafeAcks = append(ix.unsafeAcks, u)
	}
	if ix.names[q.Name] == q { // a forgotten queue is no longer accounted for
		ix.queueBytes += u.bytes() - last.bytes()
	}
	for _, a := range [...]*Activity{&q.consumers.Activity, &ix.activity} {
		a.UnsafeAcks++
		a.LastUnsafeAck = u
	}
}

// TakeUnsafeAcks returns the signs that are to be logged since the last call.
func (ix *Index) TakeUnsafeAcks() (found []*UnsafeAck) {
	found, ix.unsafeAcks = ix.unsafeAcks, nil
	return found
}
