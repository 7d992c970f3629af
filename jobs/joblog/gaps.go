package joblog

import (
	"slices"
	"time"

	"qserver/internal/apitypes"
)

// maxGaps limits the number of gaps, so that the saved state fits into stateBytes.
const maxGaps = 48

// gapAt returns a gap of one millisecond, which stands for a single attempt that ended at the given time.
func gapAt(unixMS int64, reason string) apitypes.Gap {
	return apitypes.Gap{
		From:    time.UnixMilli(unixMS).UTC(),
		To:      time.UnixMilli(unixMS + 1).UTC(),
		Reason:  reason,
		Entries: 1,
	}
}

// unreadableGap returns a gap for a period whose entries cannot be read. The two times may be in either order,
// because the clock can be set back.
func unreadableGap(from, to time.Time) apitypes.Gap {
	return apitypes.Gap{From: earlier(from, to), To: later(from, to), Reason: apitypes.GapUnreadable}
}

// mergeGaps returns a gap that spans both gaps, with the reason of the first. If first is the zero Gap, it returns
// second.
func mergeGaps(first, second apitypes.Gap) apitypes.Gap {
	if first.Reason == "" {
		return second
	}

	return apitypes.Gap{
		From:    earlier(first.From, second.From),
		To:      later(first.To, second.To),
		Reason:  first.Reason,
		Entries: first.Entries + second.Entries,
	}
}

// withGap returns a sorted copy of gaps with newGap added. It merges the two closest gaps that have the same reason if
// they are at most a second apart, or if the list exceeds maxGaps. A gap can thus be overstated, but is never
// forgotten.
func withGap(gaps []apitypes.Gap, newGap apitypes.Gap) []apitypes.Gap {
	gaps = append(slices.Clone(gaps), newGap)
	slices.SortStableFunc(gaps, func(a, b apitypes.Gap) int { return a.From.Compare(b.From) })

	// Find the closest pair with the same reason.
	var first, second int
	var minDistance time.Duration
	foundPair := false
	lastIndexByReason := make(map[string]int)
	for current, gap := range gaps {
		if previous, ok := lastIndexByReason[gap.Reason]; ok {
			distance := gap.From.Sub(gaps[previous].To)
			if !foundPair || distance < minDistance {
				first = previous
				second = current
				minDistance = distance
				foundPair = true
			}
		}
		lastIndexByReason[gap.Reason] = current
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

func fromNanos(unixNanos int64) time.Time { return time.Unix(0, unixNanos).UTC() }
