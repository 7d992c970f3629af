// Package wallclock provides the time by which a server sets and enforces stored deadlines, and compares the clocks of servers.
// Start reading at [Clock]. [Offset] tracks how far a clock is off, and docs/clocks.md describes the behavior.
package wallclock

import (
	"sync/atomic"
	"time"
)

// Tolerance is the offset from which a clock counts as wrong.
const Tolerance = time.Second

// linkedShift is a duration that is added to the system clock. Only tests set it, with the linker's -X flag.
var linkedShift string

var processShift, _ = time.ParseDuration(linkedShift)

// Clock is the system clock, except while that differs from the time of a cluster's majority, or is ahead of a slave's
// master. The zero value is the system clock, and is trusted. A Clock is safe for concurrent use.
type Clock struct {
	majority atomic.Pointer[anchor]     // nil: unknown
	master   atomic.Pointer[masterTime] // nil: not a slave
	doubted  atomic.Bool
	margin   atomic.Int64 // see ExpiryMargin
	shift    atomic.Int64
}

// anchor ties a wall time to the monotonic clock, so that a step of the system clock does not move it.
type anchor struct{ wall, at time.Time }

// advancedTo returns the anchor's wall time plus the time that has elapsed between the anchor's creation and at.
func (a *anchor) advancedTo(at time.Time) time.Time {
	elapsed := at.Sub(a.at)
	return a.wall.Add(elapsed)
}

// Now returns the current time.
func (c *Clock) Now() time.Time {
	now, _ := c.Read(time.Now())
	return now
}

// Trusted reports whether the time is certain enough to delete data by.
func (c *Clock) Trusted() bool {
	_, trusted := c.Read(time.Now())
	return trusted
}

// Read returns the results of Now and Trusted for the same instant. Here and throughout this package, the parameter at
// must come from time.Now.
func (c *Clock) Read(at time.Time) (now time.Time, trusted bool) {
	system := c.System(at)
	if master := c.master.Load(); master != nil {
		return master.read(system, at)
	}

	trusted = !c.doubted.Load() // read first, because a doubt is lifted only after the majority's time is set
	majority, known := c.Majority(at)
	if !known || system.Sub(majority).Abs() < Tolerance {
		return system, trusted
	}
	return majority, trusted
}

// ExpiredUpTo returns the latest deadline that has certainly passed, in Unix ms. It is 0 while the clock is not trusted.
func (c *Clock) ExpiredUpTo() int64 {
	at := time.Now()
	if master := c.master.Load(); master != nil && master.source != unknown {
		return master.advancedTo(at).UnixMilli()
	}

	now, trusted := c.Read(at)
	if !trusted {
		return 0
	}
	return now.UnixMilli()
}

// System returns the uncorrected time of this machine.
func (c *Clock) System(at time.Time) time.Time {
	wall := at.Round(0) // strips the monotonic clock reading
	testShift := processShift + time.Duration(c.shift.Load())
	return wall.Add(testShift)
}

// Majority returns the time of the last SetMajority plus the time that has elapsed since.
func (c *Clock) Majority(at time.Time) (now time.Time, known bool) {
	majority := c.majority.Load()
	if majority == nil {
		return time.Time{}, false
	}
	return majority.advancedTo(at), true
}

// SetMajority records that the majority of the cluster's clocks showed now at the local instant at.
func (c *Clock) SetMajority(now, at time.Time) {
	wall := now.Round(0) // strips the monotonic clock reading
	c.majority.Store(&anchor{wall: wall, at: at})
}

// SetDoubted sets whether to distrust the time of a cluster's node.
func (c *Clock) SetDoubted(doubted bool) { c.doubted.Store(doubted) }

// TrustSystem forgets the majority's or master's time, and any doubt.
func (c *Clock) TrustSystem() {
	c.doubted.Store(false)
	c.majority.Store(nil)
	c.master.Store(nil)
}

// SetExpiryMargin records how far the time may be behind while it is doubted.
func (c *Clock) SetExpiryMargin(margin time.Duration) { c.margin.Store(int64(margin)) }

// ExpiryMargin returns what to add to an expiry time that was computed from an untrusted time, so that a correction does not shorten it.
func (c *Clock) ExpiryMargin() time.Duration { return time.Duration(c.margin.Load()) }

// Shift simulates a system clock that is wrong by offset, for tests.
func (c *Clock) Shift(offset time.Duration) { c.shift.Store(int64(offset)) }
