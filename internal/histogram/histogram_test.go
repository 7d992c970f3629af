package histogram_test

import (
	"testing"
	"time"

	"qserver/internal/histogram"
)

func TestBuckets(t *testing.T) {
	for i, bound := range histogram.Bounds {
		var c histogram.Counts[uint32]
		c.Add(bound)
		c.Add(bound + 1)
		if c.Buckets[i] != 1 || c.Buckets[i+1] != 1 || c.Total() != 2 {
			t.Errorf("%v is not the end of bucket %d: %+v", bound, i, c)
		}
		if i > 0 && bound <= histogram.Bounds[i-1] {
			t.Errorf("bound %v is not above the one before", bound)
		}
	}
	var long histogram.Counts[uint32]
	for range 10_000 {
		long.Add(1000 * time.Hour)
	}
	if long.Sum != 3.6e10 {
		t.Errorf("10,000 times 1000 hours are %v seconds", long.Sum)
	}
	var shared histogram.Shared
	shared.Add(-time.Second, 1) // a clock that was set back
	shared.Add(48*time.Hour, 2)
	if c := shared.Counts(); c.Buckets[0] != 1 || c.Buckets[histogram.Buckets-1] != 2 || c.Sum != 4*24*3600-1 {
		t.Errorf("after -1s and twice 48h: got %+v, want 1 in the first bucket, 2 in the last and sum %d", c, 4*24*3600-1)
	}
}

func TestQuantile(t *testing.T) {
	var c histogram.Counts[uint64]
	if got := c.Quantile(0.5); got != 0 {
		t.Errorf("an empty histogram: got %v, want 0", got)
	}
	for range 90 {
		c.Add(8 * time.Millisecond) // 5 to 10 ms
	}
	for range 10 {
		c.Add(40 * time.Second) // 30 s to 1 min
	}
	for _, tt := range []struct {
		q    float64
		want time.Duration
	}{{0.45, 7500 * time.Microsecond}, {0.9, 10 * time.Millisecond}, {0.95, 35 * time.Second}, {1, 40 * time.Second}} {
		if got := c.Quantile(tt.q); got < tt.want-time.Microsecond || got > tt.want+time.Microsecond {
			t.Errorf("quantile %v: got %v, want %v", tt.q, got, tt.want)
		}
	}
}
