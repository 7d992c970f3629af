package joblog

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"qserver/internal/apitypes"
)

const (
	matchBudget   = 3 * time.Second
	relatedBudget = 2 * time.Second
	replyTime     = 3 * time.Second // how long a node may take beyond its budget
)

// Node gives access to the job log of this server or of another cluster member.
type Node struct {
	Name string // "" outside a cluster
	Scan func(context.Context, Request) (Result, error)
}

// entry is an attempt that a node has returned.
type entry struct {
	*apitypes.Attempt
	matches bool // it satisfies the query's selectors
}

// search is a Search in progress.
//
// A search belongs to the goroutine that called Search, and needs no lock. Only scanNodes starts goroutines: they merge
// their results under a local mutex, and end before it returns.
type search struct {
	*matcher
	nodes    []Node
	coverage []apitypes.Coverage // by node
	partial  bool
}

// Search searches the job logs of all nodes, and returns one page of the jobs that match query, newest first. A page
// covers the same period on every node. A node that fails is reported in the result's Coverage.
func Search(ctx context.Context, nodes []Node, query Query) (apitypes.JobHistory, error) {
	outcomes, needsArrivals := query.Outcomes, query.needsArrivals()
	if needsArrivals {
		query.Outcomes = append(slices.Clip(outcomes), apitypes.OutcomeEnqueued)
	}

	filter, err := newMatcher(query, nil) // nil: the default masker
	if err != nil {
		return apitypes.JobHistory{}, err
	}

	// The search goes backward in time. searchedBackTo is how far all nodes got, in Unix ns, or 0 if they finished.
	s := &search{matcher: filter, nodes: nodes, coverage: make([]apitypes.Coverage, len(nodes))}
	matches, searchedBackTo := s.findPage(ctx, query)

	// Add the other attempts of the same jobs, from any node and from the query's whole time range.
	allAttempts := s.withPurges(ctx, s.withRelated(ctx, matches))
	history := apitypes.JobHistory{Jobs: s.listJobs(matches, allAttempts)}
	if needsArrivals {
		history.Jobs = withOutcome(history.Jobs, outcomes)
	}

	// With a time range, any job may have further attempts outside it.
	hasRange := query.Since != 0 || query.Until != 0
	history.Partial = s.partial || (hasRange && len(history.Jobs) > 0)

	// Report which times were searched. query.Elections lists which node led, and thus logged the jobs, at which time.
	from := fromNanos(max(searchedBackTo, query.Since))
	to := fromNanos(query.pageEnd())
	history.Coverage = pageCoverage(s.coverage, query.Elections, from, to)

	hasMore := searchedBackTo > query.Since
	if hasMore {
		history.Next = s.nextCursor(matches, searchedBackTo).String()
	}

	return history, ctx.Err()
}

// findPage returns one page of matching attempts from all nodes, newest first. Matches before the Unix time oldestNanos
// were omitted. It is 0 if none were.
func (s *search) findPage(ctx context.Context, query Query) (page []entry, oldestNanos int64) {
	request := Request{Query: query, Budget: matchBudget}
	page, oldestNanos = s.scanNodes(ctx, request, firstPass)

	// Each node has applied the limit only to its own matches.
	page = newestFirst(page)
	return limitPage(page, oldestNanos, query.Limit)
}

// limitPage cuts page, which is sorted newest first, to about limit entries, none before the Unix time oldestNanos. It
// returns them with that bound, raised to the cut. Entries with the same time stay together, because pages are
// delimited by time.
func limitPage(page []entry, oldestNanos int64, limit int) ([]entry, int64) {
	for i := max(1, limit); i < len(page); i++ {
		if page[i].Time.Before(page[i-1].Time) {
			oldestNanos = max(oldestNanos, page[i].Time.UnixNano()+1) // +1 excludes page[i] itself
			break
		}
	}

	tooOld := func(attempt entry) bool { return attempt.Time.UnixNano() < oldestNanos }
	page = slices.DeleteFunc(page, tooOld)
	return page, oldestNanos
}

// nextCursor returns the cursor for the next, older page, given that this one reaches back to oldestNanos. A cursor
// holds the time range [Before, Newest] that all pages so far have listed.
func (s *search) nextCursor(page []entry, oldestNanos int64) Cursor {
	nodeFailed := slices.ContainsFunc(s.coverage, func(node apitypes.Coverage) bool { return node.Error != "" })
	previous := s.After

	var newest int64
	switch {
	case previous.Newest != 0: // the first page has set it
		newest = previous.Newest
	case len(page) > 0:
		newest = page[0].Time.UnixNano()
	default:
		newest = oldestNanos - 1 // an empty range
	}

	return Cursor{
		Before:  oldestNanos,
		Newest:  newest,
		Partial: previous.Partial || s.partial || nodeFailed,
	}
}

// pass is a round of requests to the nodes.
type pass bool

const (
	firstPass pass = true
	laterPass pass = false
)

// scanNodes sends a request to the nodes that have not failed, in parallel, and returns their entries. A node may
// truncate its result by leaving out the older entries. completeSince is the latest such cutoff, in Unix ns, or 0.
//
// A search's first pass asks for matches, and stores in s.coverage which times each node's log covers. Later passes ask
// for the other entries of the jobs found, and set s.partial if any may be missing.
func (s *search) scanNodes(ctx context.Context, request Request, round pass) (found []entry, completeSince int64) {
	ctx, cancel := context.WithTimeout(ctx, request.Budget+replyTime)
	defer cancel()

	var wg sync.WaitGroup
	var mu sync.Mutex
	for i, node := range s.nodes {
		coverage := &s.coverage[i]
		if coverage.Off || coverage.Error != "" {
			continue // the node has no job log, or has failed
		}

		wg.Go(func() {
			result := scanNode(ctx, node, request)

			mu.Lock()
			defer mu.Unlock()

			found = append(found, result.decode(node.Name, s.matcher)...)
			completeSince = max(completeSince, result.Floor) // the node left out entries older than Floor

			truncated := result.Floor != 0
			mayLackEntries := truncated || result.Coverage.Error != ""
			if round == firstPass {
				*coverage = result.Coverage
				coverage.Node = node.Name
			} else if mayLackEntries {
				s.partial = true
			}
		})
	}

	wg.Wait()
	return found, completeSince
}

// scanNode sends a request to one node. It reports a failure in the result's coverage.
func scanNode(ctx context.Context, node Node, request Request) Result {
	result, err := node.Scan(ctx, request)
	if err != nil {
		if ctx.Err() != nil {
			err = errors.New("it did not respond in time")
		}
		return Result{Coverage: apitypes.Coverage{Error: err.Error()}}
	}
	return result
}

// withRelated returns the entries of page plus those, from any node, that share a message ID or job ID with them. page
// must be sorted newest first, as the result is, and is not modified. If a node fails or truncates its result,
// s.partial is set and no further pass runs. An entry without a body has no job ID, so two passes can be needed: one
// from a job to its other messages, and one from those messages to their attempts.
func (s *search) withRelated(ctx context.Context, page []entry) []entry {
	entries := slices.Clone(page)

	requested := requestedIDs{messages: make(map[uint64]bool), jobs: make(map[string]bool)}
	for range 2 {
		related := requested.addNew(entries)
		hasNewIDs := len(related.Messages) > 0 || len(related.Jobs) > 0
		if s.partial || !hasNewIDs {
			break
		}

		related.Around = page[0].Time.UnixNano()
		found, _ := s.scanNodes(ctx, Request{Query: s.Query, Related: &related, Budget: relatedBudget}, laterPass)
		entries = newestFirst(append(entries, found...))
	}

	return entries
}

// requestedIDs is the set of IDs whose attempts a search has already asked for.
type requestedIDs struct {
	messages map[uint64]bool
	jobs     map[string]bool
}

// addNew adds the entries' IDs to the set, and returns those that it lacked.
func (r requestedIDs) addNew(entries []entry) (added Related) {
	for _, attempt := range entries {
		if attempt.ID != 0 && !r.messages[attempt.ID] {
			r.messages[attempt.ID] = true
			added.Messages = append(added.Messages, attempt.ID)
		}

		if attempt.JobID != "" && !r.jobs[attempt.JobID] {
			r.jobs[attempt.JobID] = true
			added.Jobs = append(added.Jobs, attempt.JobID)
		}
	}

	return added
}

// newestFirst sorts entries and removes duplicates, both in place, and returns the shortened slice.
func newestFirst(entries []entry) []entry {
	compare := func(a, b entry) int {
		// The first field that differs decides.
		return cmp.Or(
			b.Time.Compare(a.Time),
			cmp.Compare(b.ID, a.ID),
			cmp.Compare(b.Attempt.Attempt, a.Attempt.Attempt), // the attempt's number
			cmp.Compare(a.Node, b.Node),
			cmp.Compare(a.Outcome, b.Outcome),
		)
	}

	slices.SortFunc(entries, compare)
	return slices.CompactFunc(entries, func(a, b entry) bool { return compare(a, b) == 0 })
}

// jobKey identifies a job, by its framework's ID, by its only message, or else by the time of its only entry.
type jobKey struct {
	class, jobID string
	message      uint64
	at           int64
}

// listJobs returns the jobs for one page of results, each with its share of allAttempts. A job is listed if it has one
// of matchedAttempts, unless an earlier page has listed it in full.
func (s *search) listJobs(matchedAttempts, allAttempts []entry) []apitypes.LoggedJob {
	keyOf := jobKeyFunc(allAttempts)
	wanted := s.jobsToList(matchedAttempts, allAttempts, keyOf)

	var listed []entry
	for _, attempt := range allAttempts {
		if wanted[keyOf(attempt)] {
			listed = append(listed, attempt)
		}
	}

	return groupByJob(listed, keyOf)
}

// groupByJob collects the entries that have the same key into one job, and keeps their order. It never returns nil.
func groupByJob(entries []entry, keyOf func(entry) jobKey) []apitypes.LoggedJob {
	jobs := []apitypes.LoggedJob{}
	jobIndex := make(map[jobKey]int)

	for _, attempt := range entries {
		key := keyOf(attempt)
		if _, ok := jobIndex[key]; !ok {
			jobIndex[key] = len(jobs)
			jobs = append(jobs, apitypes.LoggedJob{})
		}

		job := &jobs[jobIndex[key]]
		job.Attempts = append(job.Attempts, *attempt.Attempt)
	}

	return jobs
}

// jobsToList returns the set of the jobs of matchedAttempts, without those that an earlier page has listed in full.
func (s *search) jobsToList(matchedAttempts, allAttempts []entry, keyOf func(entry) jobKey) map[jobKey]bool {
	wanted := make(map[jobKey]bool)
	for _, attempt := range matchedAttempts {
		wanted[keyOf(attempt)] = true
	}

	cursor := s.After
	if cursor.Partial { // the earlier pages may have lacked some attempts of their jobs
		return wanted
	}

	// A job with a match in the period of the earlier pages was listed there.
	for _, attempt := range allAttempts {
		if attempt.matches && cursor.alreadyListed(attempt.Time.UnixNano()) {
			delete(wanted, keyOf(attempt))
		}
	}

	return wanted
}

// jobKeyFunc returns a function that identifies the job of any of the entries, which must be sorted newest first. An
// entry without a job ID takes it from another of the same message, if any has one. It prefers the one before it,
// because a job key can put another job into the message.
func jobKeyFunc(entries []entry) func(entry) jobKey {
	keyByMessage := make(map[uint64]jobKey) // at first, of its oldest entry with a job ID
	for _, attempt := range entries {
		if attempt.JobID != "" {
			keyByMessage[attempt.ID] = jobKey{class: attempt.Class, jobID: attempt.JobID}
		}
	}

	type identity struct {
		message uint64
		at      int64
	}
	keys := make(map[identity]jobKey)
	for _, attempt := range slices.Backward(entries) {
		at := attempt.Time.UnixNano()
		key, known := keyByMessage[attempt.ID]
		switch {
		case attempt.JobID != "":
			keyByMessage[attempt.ID] = jobKey{class: attempt.Class, jobID: attempt.JobID}
			continue
		case attempt.ID == 0:
			key = jobKey{at: at}
		case !known:
			key = jobKey{message: attempt.ID}
		}
		keys[identity{attempt.ID, at}] = key
	}

	return func(attempt entry) jobKey {
		if attempt.JobID != "" {
			return jobKey{class: attempt.Class, jobID: attempt.JobID}
		}
		return keys[identity{attempt.ID, attempt.Time.UnixNano()}]
	}
}
