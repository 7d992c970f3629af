package joblog

import (
	"slices"
	"time"

	"qserver/internal/apitypes"
)

// maxGaps limits the number of gaps, so that the saved state fits into stateBytes.
const maxGaps = 48

// gapAt is the gap of one attempt that ended in the given Unix millisecond.
func gapAt(ms int64, reason string) apitypes.Gap {
	return apitypes.Gap{From: time.UnixMilli(ms).UTC(), To: time.UnixMilli(ms + 1).UTC(), Reason: reason, Entries: 1}
}

func unreadableGap(from, to time.Time) apitypes.Gap {
	return apitypes.Gap{From: earlier(from, to), To: later(from, to), Reason: apitypes.GapUnreadable}
}

// mergeGaps returns a gap that spans both. a may be zero.
func mergeGaps(a, b apitypes.Gap) apitypes.Gap {
	if a.Reason == "" {
		return b
	}
	return apitypes.Gap{From: earlier(a.From, b.From), To: later(a.To, b.To), Reason: a.Reason, Entries: a.Entries + b.Entries}
}

// withGap returns a sorted copy of gaps with g added. It merges the two closest gaps that have the same reason if they
// are at most a second apart, or if the list exceeds maxGaps. A gap can thus be overstated, but is never forgotten.
func withGap(gaps []apitypes.Gap, g apitypes.Gap) []apitypes.Gap {
	gaps = append(slices.Clone(gaps), g)
	slices.SortStableFunc(gaps, func(a, b apitypes.Gap) int { return a.From.Compare(b.From) })

	// Find the closest pair with the same reason.
	var first, second int
	var minDistance time.Duration
	foundPair := false
	lastIndexByReason := make(map[string]int)
	for j, gap := range gaps {
		if i, ok := lastIndexByReason[gap.Reason]; ok {
			distance := gap.From.Sub(gaps[i].To)
			if !foundPair || distance < minDistance {
				first, second = i, j
				minDistance = distance
				foundPair = true
			}
		}
		lastIndexByReason[gap.Reason] = j
	}

	shouldMerge := minDistance <= time.Second || len(gaps) > maxGaps
	if !foundPair || !shouldMerge {
		return gaps
	}
	gaps[first] = mergeGaps(gaps[first], gaps[second])
	return slices.Delete(gaps, second, second+1)
}

func earlier(a, b time.Time) time.Time {
	if b.Before(a) {
		return b
	}
	return a
}

func later(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}

func fromNanos(ns int64) time.Time { return time.Unix(0, ns).UTC() }
