package queue

import "time"

// This file looks for signs that a client's plain acks, those without a receipt or tag, do not mean the deliveries that
// they land on. A sign is counted, logged and shown as a problem. It also reveals the client's provisional dead letters
// or makes them final (see plain_ack_dead.go). After signLapsed, late acks park messages (see plain_ack_late.go).
//
// Unanswered deliveries alone are no sign, because a client that prefetches has them too, also when a deploy stops it.
// But such a client has a fixed depth, and catches up when the queue is empty. One that skips jobs falls further behind
// with each, and never catches up.

// The signs, worded for operators.
const (
	noSign      = ""
	signNoAcks  = "takes jobs and never acks them"
	signStray   = "acked on a connection that held no job"
	signGrowing = "leaves more and more jobs unanswered"
	signIdle    = "waits for work while it has unanswered jobs"
	signClosed  = "ran out of work and disconnected with unanswered jobs"
	signLapsed  = "leaves jobs unanswered until their leases expire"
	signRefused = "sent an ack that -plain-acks refuses"
)

const (
	acksPerPlateau = 4 // a client that acks this often without going deeper, although it finds messages, has settled on a plateau

	// The plateaus that are a sign. A buffer that fills slowly passes through a few, so fewer count only together with
	// running out of work.
	maxPlateaus      = 5
	strandedPlateaus = 2

	warmUpTime = 10 * time.Second // a client that prefetches from a backlog reaches its depth within this time of its first ack

	idleFor    = time.Minute // a client is idle if it has asked in vain for at least this long
	idleFactor = 10          // extends idleFor to this multiple of the client's slowest ack

	reconnectGraceMillis = 3_600_000 // ms after a lost connection in which its client may still send the ack on a new one

	// A pool that closes its surplus connections looks like clients that reconnect, but closes the new one too, right
	// after a delivery.
	droppedWithin = 100 * time.Millisecond

	noAcksDepth = 1000 // deliveries without a lease, and without any reply, that are a sign
)

// ackWatch is what a deliveryList remembers to find the signs.
type ackWatch struct {
	lastActive time.Duration // monotonic: the last delivery or reply
	slowestAck time.Duration // the longest time from lastActive to a plain ack
	warnAt     time.Duration // monotonic: signNoAcks is not repeated before
	warmUpEnd  time.Duration // monotonic: the end of warmUpTime; 0 unless the client skips

	depth       int32 // the most unanswered deliveries so far
	acksAtDepth uint8 // since depth last rose, up to acksPerPlateau
	plateaus    uint8 // the depths on which the client has settled since it last caught up, up to maxPlateaus

	usesPlainAcks    bool // the client uses plain acks
	workedOneAtATime bool // it has acked its only delivery without asking for another, which a client that prefetches does not
	lastGetMissed    bool // its last get found nothing
	waitedForWork    bool // since the last delivery, it has begun to wait for a message, or has asked again after a miss
	depthGrew        bool // its depth has risen since its first plain ack
	hasReplied       bool // it has acked or released a delivery, in any way
}

// noteDelivery records a delivery, and updates w.depth, the most deliveries that the client has had unanswered at once.
// A depth that keeps rising suggests that it skips jobs.
func (w *ackWatch) noteDelivery(unanswered int, now time.Duration) {
	w.lastActive = now
	w.lastGetMissed = false
	w.waitedForWork = false

	hasCaughtUp := unanswered == 1 && w.depth > 1
	if hasCaughtUp {
		w.plateaus = 0
		w.acksAtDepth = 0
	}

	if unanswered > int(w.depth) {
		w.depth = int32(unanswered)
		w.acksAtDepth = 0
		w.depthGrew = w.usesPlainAcks // growth before the first ack may be just prefetching
	}
}

// idleLimit returns how long a client with unanswered jobs may wait for work before that causes a warning. A client
// that acks slowly gets longer.
func (w *ackWatch) idleLimit() time.Duration { return max(idleFor, idleFactor*w.slowestAck) }

// watchAck counts an ack without a receipt or tag, and reports whether the client seems to skip jobs without replying.
//
// It watches the client's depth, the most deliveries that it has had unanswered. With prefetching, the depth rises only
// during a warm-up: 1 2 3 3 3 3. With skipping, it climbs from one plateau to the next: 1 1 1 1 2 2 2 2 3. The client
// is therefore judged twice at each depth: at its first ack, and once it has stayed there for acksPerPlateau acks.
func (l *deliveryList) watchAck(now time.Duration) (seemsToSkip bool) {
	watch := &l.watch
	l.updateWarmUpEnd(now)

	if watch.lastGetMissed {
		return false // a steady depth means nothing while the client finds no messages
	}
	if watch.acksAtDepth == acksPerPlateau {
		return false // this depth has been judged; the count restarts at the next one
	}

	if watch.depth == 1 {
		watch.workedOneAtATime = true // makes a later, higher plateau suspicious
	}

	watch.acksAtDepth++
	switch watch.acksAtDepth {
	case 1: // a new depth is suspicious after the warm-up, unless the client is known not to skip
		return l.maySkipJobs() && now > watch.warmUpEnd
	case acksPerPlateau: // a plateau is suspicious after many others, or if the client used to run one job at a time
		watch.plateaus = min(watch.plateaus+1, maxPlateaus)
		return l.plateauSuggestsSkipping()
	default:
		return false
	}
}

// notePlainAck records an ack without a receipt or tag. elapsed is the time since the previous delivery or reply.
func (w *ackWatch) notePlainAck(elapsed time.Duration) {
	w.usesPlainAcks = true
	w.slowestAck = max(w.slowestAck, elapsed)
}

// updateWarmUpEnd gives a client warmUpTime to reach its full depth, from the first ack at which it may be skipping
// jobs.
func (l *deliveryList) updateWarmUpEnd(now time.Duration) {
	if !l.maySkipJobs() {
		l.watch.warmUpEnd = 0
	} else if l.watch.warmUpEnd == 0 {
		l.watch.warmUpEnd = now + warmUpTime
	}
}

// plateauSuggestsSkipping reports whether the client seems to skip jobs, now that its number of unanswered deliveries
// has settled at a new level (a plateau). A client that used to take one job at a time should not hold several, and
// none should settle on many plateaus without catching up.
func (l *deliveryList) plateauSuggestsSkipping() bool {
	holdsSeveral := l.inProgress > 1
	noLongerSerial := l.watch.workedOneAtATime && holdsSeveral && l.maySkipJobs()
	tooManyLevels := l.watch.plateaus == maxPlateaus && len(l.items) >= maxPlateaus
	return noLongerSerial || tooManyLevels
}

// watchGet checks at each get whether the client seems to forget its acks. It returns the warning to show, or noSign.
// The warning is signIdle if the client has long been asking for work while it has unanswered jobs. It is signNoAcks if
// the client holds very many jobs and has never replied.
func (l *deliveryList) watchGet(now time.Duration) (sign string) {
	watch := &l.watch
	idleTooLong := l.idleWithUnanswered() && now-watch.lastActive > watch.idleLimit()
	hoardsJobs := !watch.hasReplied && l.inProgress >= noAcksDepth
	startsRequest := l.repliesOwed == 0 // otherwise the get is pipelined, and the client could not reply yet

	switch {
	case idleTooLong:
		watch.lastActive = now // so that the next get does not warn again
		sign = signIdle
	case hoardsJobs && startsRequest:
		newest := l.items[len(l.items)-1]
		hasLease := newest.deadline != 0 // a job with a lease is not held forever
		if !hasLease && now >= watch.warnAt {
			watch.warnAt = now + idleFor // do not repeat the warning until then
			sign = signNoAcks
		}
	}

	// The get has not run yet. If it finds a message, noteDelivery clears this flag.
	watch.lastGetMissed = true
	return sign
}

// watchClose checks whether a client that disconnects seems to have acked the wrong jobs. It returns the warning to
// show, or noSign. ackedWithoutJob says that the connection has sent an ack while it held no job.
func (l *deliveryList) watchClose(now time.Duration, ackedWithoutJob bool) (sign string) {
	// A client that has run out of work should have replied to its jobs. If it has not, warn only with earlier evidence
	// of skipping: it used to take one job at a time, or its number of unanswered jobs rose repeatedly (see watchAck).
	noLongerSerial := l.watch.workedOneAtATime && l.maySkipJobs()
	keptFallingBehind := l.watch.plateaus >= strandedPlateaus
	seemsToSkip := noLongerSerial || keptFallingBehind
	if l.idleWithUnanswered() && seemsToSkip {
		return signClosed
	}

	// An ack without a job is normal after a reconnect. But a connection that also closes right after a delivery is
	// probably a surplus one in a pool, and a pool sends acks on the wrong connections.
	closedRightAfterDelivery := l.inProgress > 0 && now-l.watch.lastActive < droppedWithin
	sentOnlyStrayAcks := ackedWithoutJob && !l.watch.usesPlainAcks
	if sentOnlyStrayAcks && closedRightAfterDelivery {
		return signStray
	}

	return noSign
}

// idleWithUnanswered reports whether a client with plain acks and overlapping deliveries has unanswered ones, although
// the queue has no more work for it.
func (l *deliveryList) idleWithUnanswered() bool {
	if !l.watch.usesPlainAcks || l.style == oneAtATime {
		return false
	}

	return l.watch.lastGetMissed && l.inProgress > 0
}

// checkStrayAck decides whether to warn about an ack without a receipt or tag from a session that has no job from q.
// That happens in a connection pool, but is also expected from a client that has just reconnected.
func (ix *Index) checkStrayAck(holder *Holder, q *Queue) {
	if q.consumers == nil || q.consumers.Working == 0 {
		return // harmless, because no job is running
	}

	// A client may have reconnected after a connection closed with unanswered jobs, or after a restart or failover.
	const millisPerSecond = 1000
	lastOrphanedMillis := int64(q.consumers.lastOrphanedAt) * millisPerSecond
	lastDisconnectMillis := max(lastOrphanedMillis, ix.leaderSince)
	recentDisconnect := ix.now-lastDisconnectMillis <= reconnectGraceMillis

	usedQueueBefore := holder.listFor(q) != nil
	if usedQueueBefore || !recentDisconnect {
		ix.unsafeAcks.reportIfAny(holder, q, signStray, ix.now)
	} else {
		holder.sentStrayAck = true // judged again when the connection closes
	}
}
