//go:build !portable

package memcache

import "time"

// crowdPolicy decides whether many producers gather on the crowd loop, or stay spread over the dispatchers. Callers
// hold crowdLoop.mu, and pass the current time as a duration since the server's start.
//
// That loop's one thread saves CPU time, but is a limit where more cores are free. That thread is equally busy in both
// cases, so the policy measures instead: now and then it tries the other arrangement, and switches if that is faster
// twice in a row.
type crowdPolicy struct {
	steadyLoadUntil time.Duration // gathering is worthwhile until this time
	spread          bool          // the arrangement outside trials is producersSpread

	windowStart  time.Duration // start of the current measuring window
	windowConns  int           // connections committed in this window
	step         int           // the trial's current window; -N means that the trial starts in N windows
	rates        [trialSteps]float64
	wonLastTrial bool // the other arrangement was faster in the last trial
	trialsLost   int  // trials lost since the last switch, up to maxTrialBackoffShift
}

// An arrangement determines which dispatchers serve producers.
type arrangement = int32

const (
	ordinaryLoad     arrangement = iota // they are few, or the disk is slow
	producersInCrowd                    // all use the crowd loop
	producersSpread                     // each uses its original dispatcher
)

// The windows of a trial. Those in which connections move are not compared.
const (
	stepBefore = iota
	stepMove
	stepOther
	stepReturn
	stepAfter
	trialSteps
)

const (
	maxCrowdSize     = 256                    // a group of this size saturates the dispatcher, and is spread at once
	crowdGracePeriod = 100 * time.Millisecond // a steady load outlasts its last large group by this time
	trialResultTTL   = 30 * time.Second       // after a longer pause, earlier trials no longer count
	windowLength     = 40 * time.Millisecond
	minSpeedup       = 1.05 // how much faster a trial must be

	windowsBetweenTrials = 16 // windows after a lost trial; each further one doubles them
	maxTrialBackoffShift = 3
)

// recordCommit records that conns connections have shared a commit, and returns whether producers should now gather on
// one event loop or stay spread over all. suitsCrowd means that the group is large and the disk fast. now is the time
// since the server's start.
//
// The policy finds the faster arrangement by trials: it measures throughput in short windows, and now and then uses the
// other arrangement for comparison.
func (p *crowdPolicy) recordCommit(conns int, suitsCrowd bool, now time.Duration) arrangement {
	if p.trialsExpired(now) {
		*p = crowdPolicy{} // after a long pause, start afresh
	}

	// The load is steady while commits that are worth gathering follow each other within crowdGracePeriod. Only then is
	// throughput comparable.
	if p.underSteadyLoad(now) {
		p.windowConns += conns
	} else {
		p.discardMeasurement(now)
	}

	if suitsCrowd {
		p.steadyLoadUntil = max(p.steadyLoadUntil, now+crowdGracePeriod)
		if conns >= maxCrowdSize { // too many for one event loop
			p.spreadWithoutTrial()
		}
	}

	if took := now - p.windowStart; took >= windowLength {
		connsPerSecond := float64(p.windowConns) / took.Seconds()
		p.advanceTrial(connsPerSecond)
		p.startWindow(now)
	}
	return p.arrangementAt(now)
}

// underSteadyLoad reports whether a commit was worth gathering for within the last crowdGracePeriod.
func (p *crowdPolicy) underSteadyLoad(now time.Duration) bool {
	return now < p.steadyLoadUntil
}

// trialsExpired reports whether the last steady load ended so long ago that earlier trials no longer count.
func (p *crowdPolicy) trialsExpired(now time.Duration) bool {
	return now-p.steadyLoadUntil > trialResultTTL
}

// startWindow starts an empty measuring window.
func (p *crowdPolicy) startWindow(now time.Duration) {
	p.windowStart = now
	p.windowConns = 0
}

// spreadWithoutTrial spreads the producers, and puts the next trial off for the longest pause.
func (p *crowdPolicy) spreadWithoutTrial() {
	p.spread = true
	p.wonLastTrial = false
	p.scheduleTrial(windowsBetweenTrials << maxTrialBackoffShift)
}

// discardMeasurement empties the current window. The trial in progress, if any, starts over after that window.
func (p *crowdPolicy) discardMeasurement(now time.Duration) {
	p.startWindow(now)
	inTrial := p.step >= stepBefore
	if inTrial {
		p.scheduleTrial(1)
	}
}

// scheduleTrial makes the next trial start after this many windows. A negative step counts down to it.
func (p *crowdPolicy) scheduleTrial(windows int) { p.step = -windows }

// arrangementAt returns where producers should run now: gathered on the crowd loop, or spread over all. Without a
// steady load from many producers, it returns ordinaryLoad.
func (p *crowdPolicy) arrangementAt(now time.Duration) arrangement {
	if !p.underSteadyLoad(now) {
		return ordinaryLoad
	}

	spread := p.spread
	tryingOpposite := p.step == stepMove || p.step == stepOther // to compare its throughput
	if tryingOpposite {
		spread = !spread
	}

	if spread {
		return producersSpread
	}
	return producersInCrowd
}

// advanceTrial records the throughput of a finished measuring window. A trial is a series of windows that finds out
// whether producers are faster on one event loop or spread over all: it measures the usual arrangement, the other one,
// and the usual one again.
func (p *crowdPolicy) advanceTrial(rate float64) {
	inTrial := p.step >= 0 // a negative step counts down to the next trial
	if inTrial {
		p.rates[p.step] = rate
	}

	p.step++
	if p.step >= trialSteps {
		p.endTrial()
	}
}

// endTrial evaluates a trial, which compares the throughput of two arrangements: producers gathered on one event loop,
// or spread over all. If the usual one loses twice in a row, the other replaces it. Otherwise trials become rarer.
func (p *crowdPolicy) endTrial() {
	usualRate := (p.rates[stepBefore] + p.rates[stepAfter]) / 2
	otherWins := p.rates[stepOther] > minSpeedup*usualRate

	switch {
	case otherWins && p.wonLastTrial:
		p.spread = !p.spread
		p.wonLastTrial = false
		p.trialsLost = 0
		p.scheduleTrial(windowsBetweenTrials)
	case otherWins:
		p.wonLastTrial = true
		p.step = stepBefore // repeat the trial at once
	default:
		p.wonLastTrial = false
		p.scheduleTrial(windowsBetweenTrials << p.trialsLost)
		p.trialsLost = min(p.trialsLost+1, maxTrialBackoffShift)
	}
}
