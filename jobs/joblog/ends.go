package joblog

import (
	"context"
	"slices"

	"qserver/internal/apitypes"
)

// The entry of a job that ends without an attempt has no body, and that of a purge not even a message ID. This file
// connects both with the jobs that a search has found.

// maxPurges is how many purges a search reads from each node.
const maxPurges = 1000

// endsWithoutBody are the outcomes whose entries never have a class or arguments.
var endsWithoutBody = []string{apitypes.OutcomeExpired, apitypes.OutcomeCanceled, apitypes.OutcomeReplaced,
	apitypes.OutcomePurged, apitypes.OutcomeDeleted, apitypes.OutcomeMoved, apitypes.OutcomeBuried}

func isEndWithoutBody(outcome string) bool { return slices.Contains(endsWithoutBody, outcome) }

// leavesJobQueued are the outcomes after which a message is still in its queue. A framework's retry is enqueued anew.
var leavesJobQueued = []string{apitypes.OutcomeEnqueued, apitypes.OutcomeFailed, apitypes.OutcomeReleased,
	apitypes.OutcomeAbandoned}

// needsArrivals reports whether q asks for ends that only the jobs' arrivals can lead to.
func (q *Query) needsArrivals() bool {
	selectsJobs := q.Search != "" || q.Class != "" || q.ID != 0
	return selectsJobs && slices.ContainsFunc(q.Outcomes, isEndWithoutBody) &&
		!slices.Contains(q.Outcomes, apitypes.OutcomeEnqueued)
}

// withOutcome removes the jobs that have none of the outcomes.
func withOutcome(jobs []apitypes.LoggedJob, outcomes []string) []apitypes.LoggedJob {
	isWanted := func(attempt apitypes.Attempt) bool { return slices.Contains(outcomes, attempt.Outcome) }
	return slices.DeleteFunc(jobs, func(job apitypes.LoggedJob) bool { return !slices.ContainsFunc(job.Attempts, isWanted) })
}

// withPurges adds an entry for each message that was still queued when its queue was purged. entries must be sorted
// newest first, as the result is. If any may be missing, the messages may have ended otherwise, so it adds none.
func (s *search) withPurges(ctx context.Context, entries []entry) []entry {
	queued := lastSeenQueued(entries)
	if len(queued) == 0 || s.partial {
		return entries
	}

	oldest := queued[len(queued)-1]
	query := Query{
		Outcomes:    []string{apitypes.OutcomePurged},
		Queue:       s.Queue,
		Since:       oldest.Time.UnixNano(),
		Until:       s.Until,
		Limit:       maxPurges,
		User:        s.User,
		Permissions: s.Permissions,
	}
	if slices.ContainsFunc(queued, func(last entry) bool { return last.Queue != string(s.Queue) }) {
		query.Queue = nil // a job has moved
	}
	purges, _ := s.scanNodes(ctx, Request{Query: query, Budget: relatedBudget}, laterPass)
	purges = newestFirst(purges)

	for _, last := range queued {
		for _, purge := range slices.Backward(purges) {
			if purge.Queue == last.Queue && purge.QueueEscaped == last.QueueEscaped && purge.Time.After(last.Time) {
				end := *purge.Attempt
				end.ID = last.ID
				entries = append(entries, entry{Attempt: &end})
				break
			}
		}
	}
	return newestFirst(entries)
}

// lastSeenQueued returns the newest entry of each message, if that has left it in its queue. It keeps the order of
// entries, which must be sorted newest first.
func lastSeenQueued(entries []entry) (queued []entry) {
	seen := make(map[uint64]bool)
	for _, last := range entries {
		if !seen[last.ID] && slices.Contains(leavesJobQueued, last.Outcome) {
			queued = append(queued, last)
		}
		seen[last.ID] = true
	}
	return queued
}
