package soak

import "slices"

// SteadyJobs is the number of jobs that a run needs so that its first third fills the server's logs and caches.
const SteadyJobs = 18_000

// A Trend summarizes the samples of a resource.
type Trend struct {
	Medians [3]int64 // of each third of the run; the first is the warm-up
	Limit   int64    // of the last median
}

// TrendOf computes the median of each third of the samples, and the limit above which the last median indicates a leak.
// It needs at least three samples, in the order in which they were taken.
//
// The limit is a tenth above the median of the second third, plus slack for noise. For a cyclic resource, whose median
// can jump between levels, that third's peak replaces its median.
func TrendOf(samples []int64, slack int64, cyclic bool) (trend Trend) {
	sortedThird := func(i int) []int64 {
		start := i * len(samples) / 3
		end := (i + 1) * len(samples) / 3
		return slices.Sorted(slices.Values(samples[start:end]))
	}

	for i := range trend.Medians {
		sorted := sortedThird(i)
		trend.Medians[i] = sorted[len(sorted)/2]
	}

	base := trend.Medians[1]
	if cyclic {
		base = slices.Max(sortedThird(1))
	}

	trend.Limit = base + base/10 + slack
	return trend
}

// Flat reports whether the resource has stopped growing after the warm-up.
func (t Trend) Flat() bool { return t.Medians[2] <= t.Limit }
