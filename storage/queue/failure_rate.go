package queue

import "math"

// A queue's failure rate is the failed share of its recent attempts. An attempt loses half its weight each
// rateHalfLife, but the weights never fade below rateSample in all. The rate of a busy queue thus covers the last
// minutes, and that of a quiet one its last attempts.
const (
	rateHalfLife = 60_000 // ms
	rateSample   = 50
)

type failureRate struct {
	failed, attempts float64 // weights as of updatedAt
	updatedAt        int64   // Unix ms, at most a second before the last attempt
}

// add counts an attempt that ends at now, in Unix ms. Earlier attempts lose weight over time, so that the rate reflects
// the recent ones.
func (r *failureRate) add(now int64, failed bool) {
	const decayIntervalMS = 1000
	clockWentBack := now < r.updatedAt
	if now-r.updatedAt >= decayIntervalMS || clockWentBack {
		// Keep a total weight of at least rateSample. Otherwise, one failure after a quiet hour would make the rate
		// nearly 100%.
		minKeep := rateSample / r.attempts
		keep := max(r.decayFactor(now), minKeep)
		keep = min(1, keep) // a total that is already lower must not grow

		r.failed *= keep
		r.attempts *= keep
		r.updatedAt = now
	}

	r.attempts++
	if failed {
		r.failed++
	}
}

// decayFactor returns the share of their weight that the counted attempts keep at now, such as 0.25 after two
// half-lives.
func (r *failureRate) decayFactor(now int64) float64 {
	elapsedMS := max(0, now-r.updatedAt) // the clock may have gone back
	halfLives := float64(elapsedMS) / rateHalfLife
	return math.Exp2(-halfLives)
}

// failedFraction returns the share of recent attempts that failed, from 0 to 1.
func (r *failureRate) failedFraction() float64 { return r.failed / max(1, r.attempts) }
