package storage

import (
	"slices"
	"time"
)

// gatherPolicy decides whether a round of the group commit waits for more sessions before it starts. A round is one
// fsync, or one commit of the cluster. Decision 16 has the rationale. The policy has no lock or clock: the committer
// reports what happens, and when.
//
// Clients that each wait for their reply would otherwise split into two groups that take turns, so that every request
// waits for two rounds. A round that waits for the clients that the last one answered merges the groups.
//
// Each round that could wait is a trial, which is scored whether or not the round really waits: the sessions that
// arrive after its start show what a wait would have gained. So traffic that gains nothing is rarely delayed to find
// that out: see noteSlowTrial.
//
// Every method needs the index lock (committer.indexMu).
type gatherPolicy struct {
	pending            []uint64 // for each session that needs a round, the LSN of its first such record; ascending
	score              int      // 0 to gatherScoreMax: how well waiting has paid recently
	trial              gatherTrial
	slowTrials, probes int // trials since the last probe, and how many probes have failed in a row

	roundTimes             [3]time.Duration // how long the last rounds took
	lastRoundEnd           time.Duration    // when the last round ended
	durableBefore, durable uint64           // it covered the records after the first LSN, up to the second
	lastRoundSessions      int              // sessions that it covered
	rejoined               int              // those of them that are pending again
	targetSessions         int              // pending sessions that make the next group complete
}

const (
	gatherMax = 10 * time.Millisecond // no wait is longer, however slow the disk is

	// A trial that pays adds 1 to the score, and any other subtracts gatherPenalty. Rounds wait from gatherScoreToWait
	// on.
	gatherScoreMax    = 16
	gatherScoreToWait = 8
	gatherPenalty     = 2

	gatherProbeAfter     = 16 // trials before the first probe; each further one takes twice as many
	gatherProbeDoublings = 6

	gatherStaleRounds = 4 // after a pause of this many rounds, the sessions of the last round are no longer expected
)

// gatherTrial accounts for one wait, real or not.
type gatherTrial struct {
	open                   bool
	begin, deadline        time.Duration
	pendingAtStart, joined int // sessions that were pending at begin, and those that arrived afterwards
	rejoined               int // of the latter, those that the last round had covered
}

// roundTime returns the typical duration of a group commit. It takes the median of the last three, so that a single
// stall does not change it.
func (p *gatherPolicy) roundTime() time.Duration {
	shorter := min(p.roundTimes[0], p.roundTimes[1])
	longer := max(p.roundTimes[0], p.roundTimes[1])

	// The median is the third value, clamped between the other two.
	return max(shorter, min(longer, p.roundTimes[2]))
}

// join adds a session to the next round of the group commit, in which many sessions share one fsync or cluster commit.
// lsn is the record that the session needs made durable, and sessionLastLSN the one that it needed before, or 0.
//
// A round may delay its start so that more sessions can join. join returns true if that delay should end now.
//
// now is the time since the store was opened.
func (p *gatherPolicy) join(lsn, sessionLastLSN uint64, now time.Duration) (startNow bool) {
	p.pending = append(p.pending, lsn)
	isReturning := p.wasInLastRound(sessionLastLSN)
	if isReturning {
		p.rejoined++ // used to predict how many sessions have yet to return
	}

	// A trial measures whether a delay pays. It counts the arrivals even if the round did not wait, to learn what
	// waiting would have gained. Without an open trial, there is no delay to end.
	trial := &p.trial
	if !trial.open {
		return false
	}

	if now <= trial.deadline {
		trial.joined++
		if isReturning {
			trial.rejoined++ // used to detect that the same clients keep coming back
		}
		if trial.pendingAtStart+trial.joined < p.targetSessions {
			return false
		}
	}

	// Time is up, or enough sessions have joined. Close the trial, and record whether the delay was worthwhile.
	p.scoreTrial(now)
	return true
}

// wasInLastRound reports whether the last round made the record at lsn durable.
func (p *gatherPolicy) wasInLastRound(lsn uint64) bool {
	return p.durableBefore < lsn && lsn <= p.durable
}

// begin returns the longest time to delay the next round (a shared fsync or cluster commit), so that more sessions can
// join it. Records up to the LSN durable need no round.
func (p *gatherPolicy) begin(durable uint64, now time.Duration) (wait time.Duration) {
	p.dropDurable(durable)

	roundTime := p.roundTime()
	enoughSessions := len(p.pending) >= p.targetSessions
	wasIdle := now-p.lastRoundEnd > gatherStaleRounds*roundTime
	if enoughSessions || wasIdle {
		return 0
	}

	// Always open a trial, which measures whether this wait would pay. Really wait only if recent trials scored well.
	wait = min(roundTime, gatherMax)
	p.trial = gatherTrial{open: true, begin: now, deadline: now + wait, pendingAtStart: len(p.pending)}
	if p.score < gatherScoreToWait {
		return 0
	}
	return wait
}

// end records a finished round of the group commit, and predicts how many sessions the next one should wait for. The
// round started at began, and has committed the records up to the LSN durable. lagging is true if replies must also
// wait for slaves.
func (p *gatherPolicy) end(durable uint64, began, now time.Duration, lagging bool) {
	// Finish measuring whether a delay of this round was worthwhile.
	if p.trial.open {
		p.scoreTrial(p.trial.deadline)
	}

	// Expect the sessions that are pending, and those that will send another request once they have their reply.
	servedSessions := p.dropDurable(durable)
	returningSessions := servedSessions
	if lagging {
		// Replies are one round behind, so expect the sessions of the previous round that are not back yet.
		returningSessions = max(p.lastRoundSessions-p.rejoined, 0)
	}
	expectedSessions := len(p.pending) + returningSessions
	p.targetSessions = expectedSessions - expectedSessions/8 // a few slow clients must not hold up the others

	// Remember this round for the next prediction.
	p.roundTimes = [3]time.Duration{now - began, p.roundTimes[0], p.roundTimes[1]}
	p.lastRoundEnd = now
	p.lastRoundSessions = servedSessions
	p.durableBefore = p.durable
	p.durable = durable
	p.rejoined = 0
}

// dropDurable removes and counts the sessions whose records are durable.
func (p *gatherPolicy) dropDurable(durable uint64) int {
	// pending is sorted, so the index of the first later LSN is the number of durable ones.
	count, _ := slices.BinarySearch(p.pending, durable+1)
	p.pending = slices.Delete(p.pending, 0, count)
	return count
}

// scoreTrial judges whether it paid, or would have paid, to delay this group commit for more sessions. It adjusts
// p.score, which decides whether later commits wait.
//
// A delay pays if all expected sessions arrive quickly. Suppose that 10 sessions are pending and a commit takes 5 ms.
// Committing at once serves 2 sessions per ms, and the others must arrive at over twice that rate. The margin rules out
// clients that send without waiting for replies, for which the two rates are about equal.
func (p *gatherPolicy) scoreTrial(now time.Duration) {
	trial := &p.trial
	trial.open = false
	allArrived := trial.pendingAtStart+trial.joined >= p.targetSessions

	// This is joined/elapsed > 2*pendingAtStart/roundTime, without the divisions.
	elapsed := now - trial.begin
	joinedQuickly := time.Duration(trial.joined)*p.roundTime() > 2*time.Duration(trial.pendingAtStart)*elapsed
	if allArrived && joinedQuickly {
		p.score = min(p.score+1, gatherScoreMax)
		if p.score == gatherScoreMax {
			p.probes = 0 // waiting clearly pays, so reset the backoff of noteSlowTrial
		}
		return
	}

	onlyStragglers := trial.joined < trial.pendingAtStart/2
	if allArrived && onlyStragglers { // waiting for a few stragglers says nothing about waiting for a group
		return
	}

	p.score = max(p.score-gatherPenalty, 0)

	// If the right clients came back, but too slowly, the running fsync may have slowed them. Only a real wait can
	// tell, and noteSlowTrial occasionally forces one.
	sameClientsReturned := trial.rejoined == trial.joined
	if allArrived && sameClientsReturned && p.score < gatherScoreToWait {
		p.noteSlowTrial()
	}
}

// noteSlowTrial counts a group commit whose clients returned too slowly for a delay to pay. After enough of those, it
// starts a probe: it lets a few commits wait anyway. Where an fsync competes with the clients for CPU time, only a real
// wait shows how quickly they can return.
func (p *gatherPolicy) noteSlowTrial() {
	p.slowTrials++
	threshold := gatherProbeAfter << p.probes // doubles with each failed probe
	if p.slowTrials >= threshold {
		p.score = gatherScoreToWait + gatherPenalty // high enough to keep waiting after one bad result
		p.slowTrials = 0
		p.probes = min(p.probes+1, gatherProbeDoublings)
	}
}
