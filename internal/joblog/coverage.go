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

// pageCoverage tells which parts of the period between from and to a search could see, with one element for each node.
// logs describes the nodes' whole job logs. elections must be sorted newest first.
//
// An attempt is logged by the node that leads at the time. A leader's term is therefore reported as a gap if that node
// has left the cluster, or if its log begins too late.
func pageCoverage(logs []apitypes.Coverage, elections []Election, from, to time.Time) (page []apitypes.Coverage) {
	for _, c := range logs {
		page = append(page, clipCoverage(c, from, to))
	}

	oldest, ok := clusterStart(logs)
	if !ok { // not a cluster, or no log was searched
		return page
	}
	from = later(from, oldest) // the response makes no claim about earlier times

	// Go back through the terms. Each ends at the next election, and the latest ends now.
	termEnd := time.Now().UTC()
	for _, election := range elections {
		term := apitypes.Gap{From: election.At, To: termEnd, Reason: apitypes.GapRemoved}
		termEnd = election.At
		overlapsPage := term.To.After(from) && term.From.Before(to)
		if !overlapsPage {
			continue
		}

		if gap, ok := unloggedTerm(logs, election.Node, term, to); ok {
			page = withLeaderGap(page, election.Node, gap)
		}
	}
	return page
}

// unloggedTerm returns the part of a leader's term that precedes its log, or all of it if the leader has left. ok is
// false if the leader's own coverage says how much of the term was searched.
func unloggedTerm(logs []apitypes.Coverage, leader string, term apitypes.Gap, pageEnd time.Time) (gap apitypes.Gap, ok bool) {
	i := indexOfNode(logs, leader)
	if i < 0 {
		return term, true
	}

	logStart := logs[i].From
	if logStart.Before(term.To) && logStart.Before(pageEnd) {
		return apitypes.Gap{}, false
	}
	term.To = earlier(term.To, logStart)
	return term, true
}

// withLeaderGap adds a gap to a leader's element of page, which it appends if that node has left.
func withLeaderGap(page []apitypes.Coverage, leader string, gap apitypes.Gap) []apitypes.Coverage {
	i := indexOfNode(page, leader)
	if i < 0 {
		i = len(page)
		page = append(page, apitypes.Coverage{Node: leader, Error: "it was the leader, but no member has this address now"})
	}
	page[i].Gaps = withGap(page[i].Gaps, gap)
	return page
}

// indexOfNode returns the index of a node's coverage, or -1.
func indexOfNode(list []apitypes.Coverage, node string) int {
	return slices.IndexFunc(list, func(c apitypes.Coverage) bool { return c.Node == node })
}

// clusterStart returns when the oldest log of a cluster begins. ok is false outside a cluster, and if no log was searched.
func clusterStart(logs []apitypes.Coverage) (oldest time.Time, ok bool) {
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
	begins := c.From
	c.From = later(c.From, from)
	c.To = earlier(c.To, to)
	if c.From.Sub(c.To) >= time.Millisecond { // less is possible because of distinctTime
		return apitypes.Coverage{Node: c.Node, Error: c.Error, Begins: begins}
	}
	c.To = later(c.To, c.From)
	c.Gaps = slices.DeleteFunc(slices.Clone(c.Gaps), func(g apitypes.Gap) bool { return g.To.Before(c.From) || g.From.After(c.To) })
	return c
}
