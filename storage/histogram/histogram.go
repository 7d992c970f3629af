// Package histogram counts durations in buckets whose bounds never change, so that histograms can be added, and compared with older ones.
package histogram

import (
	"sync/atomic"
	"time"
)

// Buckets is how many buckets a histogram has.
const Buckets = 24

// Bounds are the longest durations of all buckets but the last, which has no bound.
var Bounds = [Buckets - 1]time.Duration{
	100 * time.Microsecond, 250 * time.Microsecond, 500 * time.Microsecond,
	time.Millisecond, 2500 * time.Microsecond, 5 * time.Millisecond,
	10 * time.Millisecond, 25 * time.Millisecond, 50 * time.Millisecond,
	100 * time.Millisecond, 250 * time.Millisecond, 500 * time.Millisecond,
	time.Second, 2500 * time.Millisecond, 5 * time.Second, 10 * time.Second, 30 * time.Second,
	time.Minute, 5 * time.Minute, 15 * time.Minute,
	time.Hour, 4 * time.Hour, 24 * time.Hour,
}

// bucket is the place of d among the buckets.
func bucket(d time.Duration) int {
	from := 0
	if d > Bounds[11] {
		from = 12
	}
	for i := from; i < len(Bounds); i++ {
		if d <= Bounds[i] {
			return i
		}
	}
	return len(Bounds)
}

// Counts is a histogram that only one goroutine uses at a time. The zero value is empty. With uint32 it takes half of the memory, and a bucket
// begins again at 0 after 2^32.
type Counts[T uint32 | uint64] struct {
	Sum     float64 // seconds: nanoseconds in an int64 end after 292 years, which a few thousand messages of some weeks have together
	Buckets [Buckets]T

	Max       time.Duration // the longest duration; 0 if unknown
	RecentMax time.Duration // the same since its reader last reset it
}

// Add counts d.
func (c *Counts[T]) Add(d time.Duration) {
	c.Sum += d.Seconds()
	c.Buckets[bucket(d)]++
	c.Max, c.RecentMax = max(c.Max, d), max(c.RecentMax, d)
}

// Total is how many durations were counted.
func (c *Counts[T]) Total() (n uint64) {
	for _, v := range c.Buckets {
		n += uint64(v)
	}
	return n
}

// Quantile estimates the duration that a share q of all is not longer than, within its bucket in proportion. It is 0 if there are none,
// and never above Max.
func (c *Counts[T]) Quantile(q float64) time.Duration {
	rank := q * float64(c.Total())
	below := 0.0
	for i, n := range c.Buckets {
		if n == 0 || below+float64(n) < rank {
			below += float64(n)
			continue
		}
		if i == len(Bounds) {
			return Bounds[i-1]
		}
		low, high := time.Duration(0), Bounds[i]
		if i > 0 {
			low = Bounds[i-1]
		}
		if c.Max > 0 || i == 0 {
			high = min(high, max(low, c.Max))
		}
		return low + time.Duration((rank-below)/float64(n)*float64(high-low))
	}
	return 0
}

// Shared is a histogram that many goroutines use at a time. The zero value is empty.
type Shared struct {
	sum     atomic.Int64 // nanoseconds
	buckets [Buckets]atomic.Uint64
}

// Add counts d n times.
func (s *Shared) Add(d time.Duration, n uint64) {
	s.sum.Add(int64(d) * int64(n))
	s.buckets[bucket(d)].Add(n)
}

// Counts returns what was counted so far.
func (s *Shared) Counts() (c Counts[uint64]) {
	c.Sum = time.Duration(s.sum.Load()).Seconds()
	for i := range s.buckets {
		c.Buckets[i] = s.buckets[i].Load()
	}
	return c
}
