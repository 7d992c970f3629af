package attempts

import (
	"math"
	"slices"

	"qserver/internal/apitypes"
)

const (
	maxPoints       = 56
	pointIntervalMS = 10_000         // ms that a new point covers
	seriesSpan      = 48 * 3_600_000 // ms after which a point is dropped rather than merged
)

// series is a class's history, the oldest point first. Points are merged as they age, so a fixed number shows both the last minutes and
// the last days. None spans the last mark.
// Classes.mu guards it.
type series []point

type point struct {
	at                int64 // Unix ms of its last attempt, so that no effect is drawn before its cause
	succeeded, failed uint32
	runMS             float64 // of the successes
}

// add counts a finished attempt in the newest point of a job class's history. It starts a new point every
// pointIntervalMS. The first attempt after a deploy also starts one, so that no point mixes old and new code.
// deployedAt is the time of the last deploy, in Unix ms.
func (s *series) add(attempt *Ended, failed, firstSinceDeploy bool, deployedAt int64) {
	// Keep the timestamps in order even if the clock steps back.
	at := max(attempt.Time, deployedAt+1)
	isEmpty := len(*s) == 0
	if !isEmpty {
		at = max(at, s.newest().at)
	}

	needsNewPoint := isEmpty || firstSinceDeploy || !inSameInterval(at, s.newest().at)
	if needsNewPoint {
		if len(*s) == maxPoints {
			*s = s.shrink(at, deployedAt) // drops an expired point, or merges two
		}
		*s = append(*s, point{})
	}

	newest := s.newest()
	newest.at = at
	if failed {
		newest.failed++
	} else {
		newest.succeeded++
		newest.runMS += milliseconds(attempt.Run)
	}
}

// inSameInterval reports whether two times, in Unix ms, round down to the same multiple of pointIntervalMS.
func inSameInterval(a, b int64) bool { return a/pointIntervalMS == b/pointIntervalMS }

// newest returns the last point of a series that is not empty.
func (s series) newest() *point { return &s[len(s)-1] }

// shrink drops an expired point, or merges the two neighbors whose interval is the shortest for its age. It does not
// merge across the last deploy. Both times are in Unix ms.
func (s series) shrink(now, deployedAt int64) series {
	if now-s[0].at > seriesSpan {
		return slices.Delete(s, 0, 1)
	}

	best := 0 // the index of the older of the two points to merge
	lowestCost := math.Inf(1)
	for i := 1; i+1 < len(s); i++ {
		// A point's time is the end of its interval, so points i and i+1 together begin at the time of i-1.
		mergedSpan := s[i+1].at - s[i-1].at
		age := now - s[i+1].at + pointIntervalMS
		cost := float64(mergedSpan) / float64(age)

		spansDeploy := s[i].at <= deployedAt && deployedAt < s[i+1].at
		if cost < lowestCost && !spansDeploy {
			best = i
			lowestCost = cost
		}
	}

	older := s[best]
	newer := s[best+1]
	merged := point{
		at:        newer.at,
		succeeded: older.succeeded + newer.succeeded,
		failed:    older.failed + newer.failed,
		runMS:     older.runMS + newer.runMS,
	}
	return slices.Replace(s, best, best+2, merged)
}

// summary returns the points in the form that the API reports.
func (s series) summary() []apitypes.ClassPoint {
	points := make([]apitypes.ClassPoint, len(s))
	for i, point := range s {
		succeeded := int64(point.succeeded)
		points[i] = apitypes.ClassPoint{
			AtMS:      point.at,
			Succeeded: succeeded,
			Failed:    int64(point.failed),
			RunMeanMS: mean(point.runMS, succeeded),
		}
	}
	return points
}
