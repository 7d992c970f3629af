package joblog

import (
	"slices"
	"time"

	"qserver/internal/apitypes"
)

// Election is the start of a period in which one node leads the cluster, and is thus the only one to record attempts.
type Election struct {
	Node string
	At   time.Time
}

// pageCoverage reports how much of a period each node's job log covers, for one page of search results. A Coverage is a
// node's time range with the gaps in it. wholeLogs has one for each node's entire log, and the result narrows them to
// the period. elections must be sorted newest first.
//
// Only the leader logs attempts. Its term is therefore reported as a gap if it has since left the cluster, or if its
// log begins only after the term or the period has ended.
func pageCoverage(wholeLogs []apitypes.Coverage, elections []Election, periodStart, periodEnd time.Time) (coverage []apitypes.Coverage) {
	for _, c := range wholeLogs {
		coverage = append(coverage, clipCoverage(c, periodStart, periodEnd))
	}

	oldest, ok := oldestClusterLogStart(wholeLogs)
	if !ok { // not a cluster, or no log was searched
		return coverage
	}
	reportedStart := later(periodStart, oldest) // the response makes no claim about earlier times

	// Go back through the terms. Each ends at the next election, and the latest ends now.
	termEnd := time.Now().UTC()
	for _, election := range elections {
		term := leaderTerm{leader: election.Node, start: election.At, end: termEnd}
		termEnd = election.At
		overlapsPeriod := term.end.After(reportedStart) && term.start.Before(periodEnd)
		if !overlapsPeriod {
			continue
		}

		if gap, ok := term.unloggedPart(wholeLogs, periodEnd); ok {
			coverage = withLeaderGap(coverage, term.leader, gap)
		}
	}
	return coverage
}

// leaderTerm is the period in which one node led the cluster.
type leaderTerm struct {
	leader     string
	start, end time.Time
}

// unloggedPart returns the part of the term that precedes the leader's log, or all of it if the leader has left. ok is
// false if the leader's own coverage says how much of the term was searched.
func (t leaderTerm) unloggedPart(logs []apitypes.Coverage, searchedUntil time.Time) (gap apitypes.Gap, ok bool) {
	gap = apitypes.Gap{From: t.start, To: t.end, Reason: apitypes.GapRemoved}
	i := indexOfNode(logs, t.leader)
	if i < 0 {
		return gap, true
	}

	logStart := logs[i].From
	logStartsInTime := logStart.Before(t.end) && logStart.Before(searchedUntil)
	if logStartsInTime {
		return apitypes.Gap{}, false
	}
	gap.To = earlier(t.end, logStart)
	return gap, true
}

// withLeaderGap adds a gap to a leader's element of page, which it appends if that node has left.
func withLeaderGap(nodes []apitypes.Coverage, leader string, gap apitypes.Gap) []apitypes.Coverage {
	i := indexOfNode(nodes, leader)
	if i < 0 {
		i = len(nodes)
		nodes = append(nodes, apitypes.Coverage{Node: leader, Error: "it was the leader, but no member has this address now"})
	}
	nodes[i].Gaps = withGap(nodes[i].Gaps, gap)
	return nodes
}

// indexOfNode returns the index of a node's coverage, or -1.
func indexOfNode(list []apitypes.Coverage, node string) int {
	return slices.IndexFunc(list, func(c apitypes.Coverage) bool { return c.Node == node })
}

// oldestClusterLogStart returns when the oldest log of a cluster begins. ok is false outside a cluster, and if no log
// was searched.
func oldestClusterLogStart(logs []apitypes.Coverage) (oldest time.Time, ok bool) {
	for _, c := range logs {
		if c.Node != "" && !c.From.IsZero() && (oldest.IsZero() || c.From.Before(oldest)) {
			oldest = c.From
		}
	}
	return oldest, !oldest.IsZero()
}

// clipCoverage limits a log's coverage to a period. If the two do not overlap, the result has no period.
func clipCoverage(c apitypes.Coverage, from, to time.Time) apitypes.Coverage {
	if c.From.IsZero() {
		return c
	}
	logStart := c.From
	c.From = later(c.From, from)
	c.To = earlier(c.To, to)

	// Entry times carry a sequence number below the millisecond, so From may exceed To by that much despite an overlap.
	noOverlap := c.From.Sub(c.To) >= time.Millisecond
	if noOverlap {
		return apitypes.Coverage{Node: c.Node, Error: c.Error, Begins: logStart}
	}
	c.To = later(c.To, c.From)
	c.Gaps = slices.DeleteFunc(slices.Clone(c.Gaps), func(g apitypes.Gap) bool { return g.To.Before(c.From) || g.From.After(c.To) })
	return c
}
