package wallclock

import (
	"fmt"
	"time"
)

// sustainedFor is how long measurements must show a wrong clock before it is reported.
const sustainedFor = 3 * time.Second

// Proven returns the offset closest to zero between least and most, the bounds that a round trip has measured. Unlike
// the midpoint, it is 0 for a correct clock, however slow or asymmetric the link is.
func Proven(least, most time.Duration) time.Duration { return min(max(0, least), most) }

// Offset is how far a server's clock is from a reference. The zero value has not been measured.
type Offset struct {
	Ahead time.Duration // negative if the clock is behind

	measured   time.Time
	wrongSince time.Time // zero if Ahead is within Tolerance
}

// Update returns the offset after a new measurement.
func (o Offset) Update(ahead time.Duration, at time.Time) Offset {
	o.Ahead = ahead
	o.measured = at

	if ahead.Abs() < Tolerance {
		o.wrongSince = time.Time{}
	} else if o.wrongSince.IsZero() {
		o.wrongSince = at
	}

	return o
}

// Measured reports whether there has been a measurement.
func (o Offset) Measured() bool { return !o.measured.IsZero() }

// Wrong reports whether the offset has been at least Tolerance for several seconds.
func (o Offset) Wrong() bool {
	return !o.wrongSince.IsZero() && o.measured.Sub(o.wrongSince) >= sustainedFor
}

// Describe returns a sentence such as "the clock of slave 2 is 5s behind its master".
func (o Offset) Describe(server, reference string) string {
	direction := "ahead of"
	if o.Ahead < 0 {
		direction = "behind"
	}

	distance := o.Ahead.Abs().Round(time.Second)
	return fmt.Sprintf("the clock of %s is %v %s %s", server, distance, direction, reference)
}
