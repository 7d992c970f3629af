package api

import (
	"context"
	"net/url"
	"strings"
	"time"

	"qserver/internal/apitypes"
	"qserver/storage"
)

// A jobClassLookup belongs to one request and needs no lock; the store does its own locking. newJobClassLookup, load,
// describe and sample may wait for a turn of Handler.readThrottle (see package turns), and newJobClassLookup also for
// one of Handler.scanThrottle, so their callers must not have those turns. The methods breakdown and match never wait.

// classScanBudget is the scanning time after which a listing starts no further scans. A later request gets further,
// because the scans are cached.
const classScanBudget = 3 * time.Second

// errorGroupID identifies an error group: the messages of one queue that failed with the same class of error.
type errorGroupID struct {
	queue string
	group uint64
}

// jobClassLookup adds job classes to one listing of dead letters or retries, which the store groups by error alone.
type jobClassLookup struct {
	req                     *request
	state                   storage.MessageState // Dead, or Delayed for retries
	wantedClass, wantedText string
	scans                   map[string]classScan // by queue
	scanTimeSpent           time.Duration
}

// newJobClassLookup returns a lookup of job classes for a listing of all visible queues, or of the one in the path. If
// the query filters by class or text, it scans the queues now. Otherwise each queue is scanned on first use.
func newJobClassLookup(
	r *request, query url.Values, state storage.MessageState, allQueues bool,
) (*jobClassLookup, error) {
	jobFilter, err := r.parseJobFilter(query)
	if err != nil {
		return nil, err
	}

	lookup := &jobClassLookup{
		req:         r,
		state:       state,
		wantedClass: jobFilter.Class,
		wantedText:  query.Get("filter"),
		scans:       make(map[string]classScan),
	}
	if lookup.wantedClass == "" && lookup.wantedText == "" {
		return lookup, nil
	}

	if !allQueues {
		lookup.load(r.scope.Name)
		return lookup, nil
	}

	queues, err := r.queuesWithErrors(state)
	if err != nil {
		return nil, err
	}
	for _, queue := range queues {
		lookup.load(queue)
	}
	return lookup, nil
}

// queuesWithErrors returns the visible queues that have dead letters or, if state is Delayed, retries.
func (r *request) queuesWithErrors(state storage.MessageState) (queues []string, err error) {
	err = r.runThrottled(r.handler.scanThrottle, func() error {
		r.store.EachQueue(fromStart, func(q *storage.QueueStats) bool {
			hasDeadLetters := state == storage.Dead && q.Dead > 0
			hasRetries := state == storage.Delayed && q.Retrying > 0
			hasMessages := hasDeadLetters || hasRetries
			if hasMessages && r.mayListQueue(q.Name) {
				queues = append(queues, q.Name)
			}
			return true
		})
		return nil
	})
	return queues, err
}

// load scans a queue, unless it is already loaded or classScanBudget is spent. The rows of a queue whose scan was
// skipped or failed are still listed, as partial; the store reports any corruption.
func (c *jobClassLookup) load(queue string) {
	_, loaded := c.scans[queue]
	if loaded || c.scanTimeSpent > classScanBudget {
		return
	}

	began := time.Now()
	key := scanKey{queue: queue, state: c.state, byError: true}
	found, err := c.req.cachedScan(key, func(scan *classScan) (err error) {
		scan.byError, err = c.req.store.ErrorClasses(c.req.Context(), []byte(queue), c.state, scanLimit)
		return err
	})
	if err != nil {
		found = classScan{}
	}

	c.scans[queue] = found
	c.scanTimeSpent += time.Since(began)
}

// breakdown returns the number of messages per job class in an error group. The result is marked as partial if the
// queue's scan is outdated, or covers fewer messages than the group's current size.
func (c *jobClassLookup) breakdown(id errorGroupID, groupSize int64) apitypes.Breakdown {
	scan := c.scans[id.queue]
	breakdown := scan.byError[id.group]

	unclassified := groupSize
	for _, class := range breakdown.Classes {
		unclassified -= class.Count
	}

	if unclassified > 0 || scan.outdated {
		breakdown.ClassesPartial = true
	}
	return breakdown
}

// match reports whether a group is listed, and how many of its messages are selected. A partly read group may have the
// requested job class although none was found, so it is listed with a count of 0.
func (c *jobClassLookup) match(id errorGroupID, errorText string, groupSize int64) (selected int64, listed bool) {
	breakdown := c.breakdown(id, groupSize)

	// The text may occur in the error or in the name of any job class.
	hasText := strings.Contains(errorText, c.wantedText)
	for _, class := range breakdown.Classes {
		hasText = hasText || strings.Contains(class.Class, c.wantedText)
	}
	if c.wantedClass == "" {
		return groupSize, hasText
	}

	for _, class := range breakdown.Classes {
		if class.Class == c.wantedClass {
			selected = min(class.Count, groupSize)
		}
	}

	mayHaveClass := selected > 0 || breakdown.ClassesPartial
	return selected, hasText && mayHaveClass
}

// describe returns the most frequent job class of an error group, and the counts per class. Both are empty if none of
// its messages has a job class. If the request asks for one class, only that is reported, with wantedCount messages.
func (c *jobClassLookup) describe(id errorGroupID, groupSize, wantedCount int64) (string, apitypes.Breakdown) {
	c.load(id.queue)
	breakdown := c.breakdown(id, groupSize)
	if c.wantedClass != "" {
		breakdown.Classes = []apitypes.ClassCount{{Class: c.wantedClass, Count: wantedCount}}
	}

	for _, class := range breakdown.Classes { // the most frequent first
		if class.Class != "" {
			return class.Class, breakdown
		}
	}

	return "", apitypes.Breakdown{ClassesPartial: breakdown.ClassesPartial}
}

// sample chooses the message to show as an example of a group of messages with the same error. If the request names a
// job class, the example must have that class. It returns the message's ID, or 0 if it finds none.
//
// selected is how many of the group's messages have the class, and groupSample is the example that the store has chosen
// regardless of class.
func (c *jobClassLookup) sample(id errorGroupID, groupSize, selected int64, groupSample uint64) uint64 {
	if c.wantedClass == "" {
		return groupSample
	}

	allHaveClass := selected == groupSize && !c.breakdown(id, groupSize).ClassesPartial
	if allHaveClass {
		return groupSample
	}

	if selected == 0 || c.scanTimeSpent > classScanBudget {
		return 0
	}

	return c.searchSample(id)
}

// searchSample returns the ID of a message in the group that has the requested job class, and charges the time to the
// request's budget. An error only leaves the group without an example.
func (c *jobClassLookup) searchSample(id errorGroupID) uint64 {
	began := time.Now()
	key := scanKey{queue: id.queue, state: c.state, byError: true, sampleOf: c.wantedClass, group: id.group}

	found, _ := c.req.cachedScan(key, func(scan *classScan) error {
		filter := storage.MessageFilter{
			Class:         c.wantedClass,
			HasErrorClass: true,
			ErrorClass:    id.group,
			Retrying:      c.state == storage.Delayed,
		}

		ctx := context.WithoutCancel(c.req.Context()) // other requests share the result
		page, err := c.req.store.Messages(ctx, []byte(id.queue), c.state, filter, fromStart, 1 /* limit */)
		if len(page.Messages) > 0 {
			scan.sample = page.Messages[0].ID
		}
		return err
	})

	c.scanTimeSpent += time.Since(began)
	return found.sample
}
