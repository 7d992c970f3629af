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

// pageCoverage reports which parts of a period, that of one page of search results, each node's job log covers.
// wholeLogs has the time range and gaps of each node's entire log. elections must be sorted newest first.
//
// Only the leader logs attempts, so a term whose log is gone is added as a gap. For example, if a node led from 1:00 to
// 2:00, that hour is a gap if the node has left the cluster, or if its log now starts at 3:00.
func pageCoverage(
	wholeLogs []apitypes.Coverage, elections []Election, periodStart, periodEnd time.Time,
) (coverage []apitypes.Coverage) {
	for _, wholeLog := range wholeLogs {
		coverage = append(coverage, clipCoverage(wholeLog, periodStart, periodEnd))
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

// unloggedPart returns, as a gap, the part of the term before the leader's log starts, or the whole term if the leader
// has left the cluster.
//
// ok is false if the log starts before both the term and the searched period end. No gap is needed then, because the
// search result already shows where that log starts.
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

// withLeaderGap adds gap to the leader's entry in nodes. It creates the entry if there is none, which means that the
// leader has left the cluster.
func withLeaderGap(nodes []apitypes.Coverage, leader string, gap apitypes.Gap) []apitypes.Coverage {
	i := indexOfNode(nodes, leader)
	if i < 0 {
		i = len(nodes)
		nodes = append(nodes, apitypes.Coverage{
			Node:  leader,
			Error: "it was the leader, but no member has this address now",
		})
	}

	nodes[i].Gaps = withGap(nodes[i].Gaps, gap)
	return nodes
}

// indexOfNode returns the index of a node's coverage, or -1.
func indexOfNode(list []apitypes.Coverage, node string) int {
	return slices.IndexFunc(list, func(coverage apitypes.Coverage) bool { return coverage.Node == node })
}

// oldestClusterLogStart returns when the oldest log of a cluster begins. ok is false outside a cluster, and if no log
// was searched.
func oldestClusterLogStart(logs []apitypes.Coverage) (oldest time.Time, ok bool) {
	for _, nodeLog := range logs {
		inCluster := nodeLog.Node != ""
		wasSearched := !nodeLog.From.IsZero()
		if !inCluster || !wasSearched {
			continue
		}

		if oldest.IsZero() || nodeLog.From.Before(oldest) {
			oldest = nodeLog.From
		}
	}

	return oldest, !oldest.IsZero()
}

// clipCoverage narrows a log's time range and gaps to the period between from and to. If the log lies outside it, the
// result has no range, and its field Begins tells when the log starts.
func clipCoverage(coverage apitypes.Coverage, from, to time.Time) apitypes.Coverage {
	if coverage.From.IsZero() { // the log was not searched
		return coverage
	}

	logStart := coverage.From
	coverage.From = later(coverage.From, from)
	coverage.To = earlier(coverage.To, to)

	// Entry times carry a sequence number below the millisecond, so From may exceed To by that much despite an overlap.
	noOverlap := coverage.From.Sub(coverage.To) >= time.Millisecond
	if noOverlap {
		return apitypes.Coverage{Node: coverage.Node, Error: coverage.Error, Begins: logStart}
	}

	coverage.To = later(coverage.To, coverage.From)
	outsideRange := func(gap apitypes.Gap) bool { return gap.To.Before(coverage.From) || gap.From.After(coverage.To) }
	coverage.Gaps = slices.DeleteFunc(slices.Clone(coverage.Gaps), outsideRange)
	return coverage
}
