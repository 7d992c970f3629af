// Package histogram counts durations in buckets with fixed bounds, so that histograms can be added, and compared
// with older ones. Start with [Counts], which is for one goroutine; [Shared] is safe for concurrent use.
package histogram

import (
	"math"
	"sync/atomic"
	"time"
)

// Buckets is how many buckets a histogram has.
const Buckets = 24

// Bounds are the inclusive upper bounds of the buckets. The last bucket has no bound.
var Bounds = [Buckets - 1]time.Duration{
	100 * time.Microsecond, 250 * time.Microsecond, 500 * time.Microsecond,
	time.Millisecond, 2500 * time.Microsecond, 5 * time.Millisecond,
	10 * time.Millisecond, 25 * time.Millisecond, 50 * time.Millisecond,
	100 * time.Millisecond, 250 * time.Millisecond, 500 * time.Millisecond,
	time.Second, 2500 * time.Millisecond, 5 * time.Second, 10 * time.Second, 30 * time.Second,
	time.Minute, 5 * time.Minute, 15 * time.Minute,
	time.Hour, 4 * time.Hour, 24 * time.Hour,
}

// bucket returns the index of the bucket that counts d.
func bucket(d time.Duration) int {
	// Shorten the scan by skipping the lower half if possible.
	const middle = len(Bounds) / 2
	from := 0
	if d > Bounds[middle] {
		from = middle + 1
	}

	for i := from; i < len(Bounds); i++ {
		if d <= Bounds[i] {
			return i
		}
	}
	return len(Bounds)
}

// Counts is a histogram that is not safe for concurrent use. The zero value is empty. With uint32, the buckets take
// half the memory, and wrap around at 2^32.
type Counts[T uint32 | uint64] struct {
	Sum     float64 // seconds; int64 nanoseconds overflow at 292 years, or a few thousand waits of some weeks
	Buckets [Buckets]T

	Max       time.Duration // the longest duration; 0 if unknown
	RecentMax time.Duration // the same since its reader last reset it
}

// Add records one duration in the histogram.
func (c *Counts[T]) Add(d time.Duration) {
	c.Sum += d.Seconds()
	c.Buckets[bucket(d)]++
	c.Max = max(c.Max, d)
	c.RecentMax = max(c.RecentMax, d)
}

// Total returns the number of durations recorded.
func (c *Counts[T]) Total() (total uint64) {
	for _, count := range c.Buckets {
		total += uint64(count)
	}
	return total
}

// Quantile estimates the q-quantile, for q from 0 to 1, by linear interpolation within its bucket. The result is 0
// for an empty histogram, and exceeds a known Max only if the whole bucket does: see bucketRange.
func (c *Counts[T]) Quantile(q float64) time.Duration {
	rank := q * float64(c.Total())
	countBelow := 0.0
	for i, count := range c.Buckets {
		if count == 0 || countBelow+float64(count) < rank {
			countBelow += float64(count)
			continue
		}
		if i == len(Bounds) { // the last bucket has no upper bound
			return Bounds[i-1]
		}

		low, high := c.bucketRange(i)
		fraction := (rank - countBelow) / float64(count)
		return low + time.Duration(fraction*float64(high-low))
	}
	return 0
}

// bucketRange returns the bounds of bucket i, which must not be the last, with the upper one lowered to Max.
//
// Add keeps Max exact, but a histogram that was assembled from bucket counts may lack it, as that of Shared.Counts
// does, or have one that was sampled separately. If such a Max is below the bucket, the range is just the lower bound.
func (c *Counts[T]) bucketRange(i int) (low, high time.Duration) {
	if i > 0 {
		low = Bounds[i-1]
	}
	high = Bounds[i]

	maxIsKnown := c.Max > 0 || i == 0 // in the first bucket, the maximum may really be 0
	if maxIsKnown && c.Max < high {
		high = max(low, c.Max)
	}
	return low, high
}

// Shared is a histogram that is safe for concurrent use. The zero value is empty.
type Shared struct {
	sum     atomic.Uint64 // nanoseconds, as the bits of a float64; see Counts.Sum
	buckets [Buckets]atomic.Uint64
}

// Add records the duration d as many times as count says.
func (s *Shared) Add(d time.Duration, count uint64) {
	// Floats have no atomic addition, so retry until no other goroutine has changed the sum meanwhile.
	for {
		oldBits := s.sum.Load()
		sum := math.Float64frombits(oldBits) + float64(d)*float64(count)
		if s.sum.CompareAndSwap(oldBits, math.Float64bits(sum)) {
			break
		}
	}

	s.buckets[bucket(d)].Add(count)
}

// Counts returns what was counted so far.
func (s *Shared) Counts() (counts Counts[uint64]) {
	sumNanos := math.Float64frombits(s.sum.Load())
	counts.Sum = sumNanos / float64(time.Second)
	for i := range s.buckets {
		counts.Buckets[i] = s.buckets[i].Load()
	}
	return counts
}
