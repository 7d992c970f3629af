package api

import (
	"fmt"
	"strings"
	"time"

	"qserver/admin/routes"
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

	jobFilter, err := r.parseJobFilter(page.query)
	if err != nil {
		return err
	}

	allQueues := r.URL.Path == routes.APIPrefix+"/failures"
	wantedText := page.query.Get("filter")
	hasAnyGroup := false
	for _, group := range r.store.FailureGroups() {
		if !r.inListScope(group.Queue, allQueues) {
			continue
		}
		hasAnyGroup = true

		matchesClass := jobFilter.Class == "" || group.Class == jobFilter.Class
		matchesText := strings.Contains(group.Text, wantedText) || strings.Contains(group.Class, wantedText)
		if matchesClass && matchesText {
			page.add(group)
		}
	}

	// Groups outlive an idle queue, so a missing queue is an error only if it has no groups either.
	if !allQueues && !hasAnyGroup {
		if err := r.checkQueueExists(); err != nil {
			return err
		}
	}

	page.write("failures", func(group *storage.FailureGroup) any { return failureGroupToJSON(group) })
	return nil
}

// failureSortKey returns a pager key that sorts failure groups by size, largest first, regardless of their queue.
func failureSortKey(group *storage.FailureGroup) string {
	return errorGroupSortKey(group.Count, "" /* queue */, group.Key)
}

func failureGroupToJSON(group *storage.FailureGroup) apitypes.FailureGroup {
	return apitypes.FailureGroup{
		ID:           fmt.Sprintf("%016x", group.Key),
		Queue:        validUTF8(group.Queue),
		QueueEscaped: escapeName(group.Queue),
		Class:        validUTF8(group.Class),
		Error:        validUTF8(group.Text),
		LastError:    validUTF8(group.Error),
		Count:        group.Count,
		First:        time.UnixMilli(group.First).UTC(),
		Last:         time.UnixMilli(group.Last).UTC(),
	}
}
