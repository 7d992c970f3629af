package api

import (
	"fmt"
	"strings"
	"time"

	"qserver/internal/apitypes"
	"qserver/storage"
)

// listFailures responds with a page of handled failures: jobs that failed but were acked, because their framework keeps
// or retries them itself. They are grouped by job class and error, for the queue in the path or for all queues.
func listFailures(r *request) error {
	page, err := newPager(r, failureSortKey)
	if err != nil {
		return err
	}
	jobs, err := r.parseJobFilter(page.query)
	if err != nil {
		return err
	}

	allQueues := r.URL.Path == Prefix+"/failures"
	filter := page.query.Get("filter")
	hasAnyGroup := false
	for _, g := range asFullStore(r.store).FailureGroups() {
		if !r.inListScope(g.Queue, allQueues) {
			continue
		}
		hasAnyGroup = true

		matchesClass := jobs.Class == "" || g.Class == jobs.Class
		matchesFilter := strings.Contains(g.Text, filter) || strings.Contains(g.Class, filter)
		if matchesClass && matchesFilter {
			page.add(g)
		}
	}

	// Groups outlive an idle queue, so a missing queue is an error only if it has no groups either.
	if !allQueues && !hasAnyGroup {
		if err := r.checkQueueExists(); err != nil {
			return err
		}
	}

	page.write("failures", func(g *storage.FailureGroup) any { return failureGroupToJSON(g) })
	return nil
}

// failureSortKey returns a pager key that sorts failure groups by size, largest first, regardless of their queue.
func failureSortKey(g *storage.FailureGroup) string { return errorGroupSortKey(g.Count, "", g.Key) }

func failureGroupToJSON(g *storage.FailureGroup) apitypes.FailureGroup {
	return apitypes.FailureGroup{
		ID:           fmt.Sprintf("%016x", g.Key),
		Queue:        validUTF8(g.Queue),
		QueueEscaped: escapeName(g.Queue),
		Class:        validUTF8(g.Class),
		Error:        validUTF8(g.Text),
		LastError:    validUTF8(g.Error),
		Count:        g.Count,
		First:        time.UnixMilli(g.First).UTC(),
		Last:         time.UnixMilli(g.Last).UTC(),
	}
}
