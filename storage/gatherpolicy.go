package storage

import (
	"slices"
	"time"
)

// gatherPolicy decides whether a round of the group commit waits for more sessions before it starts. A round is one fsync, or one
// commit of the cluster. Decision 16 has the rationale. The policy has no lock or clock: the committer reports what happens, and when.
//
// Clients that each wait for their reply would otherwise split into two groups that take turns, so that every request waits for two
// rounds. A round that waits for the clients that the last one answered merges the groups.
//
// Each round that could wait is a trial, which is scored whether or not the round really waits: the sessions that arrive after its
// start show what a wait would have gained. So traffic that gains nothing is never delayed to find that out.
type gatherPolicy struct {
	pending []uint64 // for each session that needs a round, the LSN of its first such record; ascending
	score   int      // 0 to gatherScoreMax: how well waiting has paid recently
	trial   gatherTrial

	took     [3]time.Duration // how long the last rounds took
	ended    time.Duration    // when the last round ended
	answered int              // sessions that it covered
	target   int              // pending sessions that make the next group complete
}

const (
	gatherMax = 10 * time.Millisecond // no wait is longer, however slow the disk is

	// A trial that pays adds 1 to the score, and any other subtracts gatherPenalty. Rounds wait from gatherScoreOn on.
	gatherScoreMax = 16
	gatherScoreOn  = 8
	gatherPenalty  = 2

	gatherStale = 4 // after a pause of this many rounds, the sessions of the last round are no longer expected
)

// gatherTrial accounts for one wait, real or not.
type gatherTrial struct {
	open            bool
	begin, deadline time.Duration
	last            time.Duration // up to when cost is counted
	count, joined   int           // sessions in the group, and those of them that arrived after begin
	cost            time.Duration // the sum of their waits
}

// roundTime is the median of the last three rounds, so a single stall does not change it.
func (p *gatherPolicy) roundTime() time.Duration {
	a, b, c := p.took[0], p.took[1], p.took[2]
	return max(min(a, b), min(max(a, b), c))
}

// join notes a session that needs a round for the record at lsn. It reports whether that ends the wait.
func (p *gatherPolicy) join(lsn uint64, now time.Duration) (over bool) {
	p.pending = append(p.pending, lsn)
	t := &p.trial
	if !t.open {
		return false
	}
	if now <= t.deadline {
		t.advance(now)
		t.count++
		t.joined++
		if t.count < p.target {
			return false
		}
	}
	p.judge(now)
	return true
}

// begin notes that a round could start, and returns how long it should wait at most. Records up to durable need no round.
func (p *gatherPolicy) begin(durable uint64, now time.Duration) (wait time.Duration) {
	p.drop(durable)
	round := p.roundTime()
	if len(p.pending) >= p.target || now-p.ended > gatherStale*round {
		return 0
	}
	wait = min(round/2, gatherMax)
	p.trial = gatherTrial{open: true, begin: now, last: now, deadline: now + wait, count: len(p.pending)}
	if p.score < gatherScoreOn {
		return 0
	}
	return wait
}

// end notes that a round, which started at began, has made the records up to durable durable. lagging means that replies lag one round
// behind, because they wait for slaves: the next sessions to return are then those of the round before.
func (p *gatherPolicy) end(durable uint64, began, now time.Duration, lagging bool) {
	if p.trial.open {
		p.judge(p.trial.deadline)
	}
	covered := p.drop(durable)
	returning := covered
	if lagging {
		returning = p.answered
	}
	group := len(p.pending) + returning
	p.target = group - group/8 // a few slow clients must not hold up the others
	p.took = [3]time.Duration{now - began, p.took[0], p.took[1]}
	p.ended, p.answered = now, covered
}

// drop removes and counts the sessions whose records are durable.
func (p *gatherPolicy) drop(durable uint64) int {
	n, _ := slices.BinarySearch(p.pending, durable+1)
	p.pending = slices.Delete(p.pending, 0, n)
	return n
}

// judge ends the trial and scores it. A session that joined would otherwise have waited for the end of this round, and then for its
// own. With arrivals that do not depend on replies, gain and cost are about equal, so the gain must be clearly higher.
func (p *gatherPolicy) judge(now time.Duration) {
	t := &p.trial
	t.open = false
	t.advance(min(now, t.deadline))
	gain := time.Duration(t.joined) * (p.roundTime() - (t.last - t.begin))
	if gain > t.cost+t.cost/4 {
		p.score = min(p.score+1, gatherScoreMax)
	} else {
		p.score = max(p.score-gatherPenalty, 0)
	}
}

func (t *gatherTrial) advance(now time.Duration) {
	if now > t.last {
		t.cost += time.Duration(t.count) * (now - t.last)
		t.last = now
	}
}
