package api

import (
	"time"

	"qserver/admin/routes"
	"qserver/internal/apitypes"
	"qserver/storage"
)

type retryGroupJSON struct {
	apitypes.RetryGroup
	id    errorGroupID
	total int64 // of all job classes
}

// sortKey returns the key by which the pager orders the rows, which puts the largest groups first.
func (g *retryGroupJSON) sortKey() string {
	return errorGroupSortKey(g.Count, g.QueueEscaped, g.id.group)
}

// listRetries responds with a page of pending retries, grouped by error, for the queue in the path or for all queues.
func listRetries(r *request) error {
	page, err := newPager(r, (*retryGroupJSON).sortKey)
	if err != nil {
		return err
	}

	// Retries are delayed messages. The store groups them by error alone, so their job classes are looked up
	// separately.
	allQueues := r.URL.Path == routes.APIPrefix+"/retries"
	classes, err := newJobClassLookup(r, page.query, storage.Delayed, allQueues)
	if err != nil {
		return err
	}

	// Add a row for each error group. The pager keeps only the rows of the requested page.
	list := retryList{req: r, page: page, classes: classes}
	err = r.runThrottled(r.handler.scanThrottle, func() error {
		if allQueues {
			list.addVisibleQueues()
			return nil
		}
		list.addQueue(r.scope.Name)
		return r.checkQueueExists() // an unknown queue has added no rows, but must get a 404
	})
	if err != nil {
		return err
	}

	// Only those rows get their job classes and a sample message.
	list.page.each(list.addClassesAndSample)
	list.write()
	return nil
}

// retryList collects one page of retries, grouped by error.
type retryList struct {
	req     *request
	page    *pager[retryGroupJSON]
	classes *jobClassLookup
	partial bool // error classes may be missing
}

// addVisibleQueues adds the rows of every queue that the user may see.
func (l *retryList) addVisibleQueues() {
	l.req.store.EachQueue(fromStart, func(q *storage.QueueStats) bool {
		// Retrying counts only the tracked retries, so any queue with delayed messages may have more.
		mayHaveRetries := q.Retrying > 0 || q.Delayed > 0
		if mayHaveRetries && l.req.mayListQueue(q.Name) {
			l.addQueue(q.Name)
		}
		return true
	})
}

// addQueue adds a row for each of a queue's error groups that passes ?filter= and ?class=.
func (l *retryList) addQueue(queue string) {
	groups, complete := l.req.store.RetryGroups([]byte(queue))
	if !complete {
		l.partial = true
	}

	for _, group := range groups {
		id := errorGroupID{queue: queue, group: group.ErrorClass}
		count, ok := l.classes.match(id, group.Text, group.Count)
		if !ok {
			continue
		}

		row := newRetryGroupRow(queue, group, count)
		row.Partial = !complete
		l.page.add(row)
	}
}

// addClassesAndSample completes a row with its job classes and a sample message.
func (l *retryList) addClassesAndSample(row *retryGroupJSON) {
	row.Class, row.Breakdown = l.classes.describe(row.id, row.total, row.Count)
	row.Sample = l.classes.sample(row.id, row.total, row.Count, row.Sample)

	filtersByClass := l.classes.wantedClass != ""
	if filtersByClass && row.ClassesPartial { // the count covers only the retries whose class is known
		row.Partial = true
	}
}

// write responds with the page.
func (l *retryList) write() {
	extra := struct {
		Partial bool `json:"partial,omitempty"`
	}{Partial: l.partial}
	l.page.write("retries", rowAsIs, extra)
}

// newRetryGroupRow returns the row for retries that share an error. count is how many of them the request selects.
func newRetryGroupRow(queue string, retries storage.RetryGroup, count int64) retryGroupJSON {
	fields := apitypes.RetryGroup{
		Queue:        validUTF8(queue),
		QueueEscaped: escapeName(queue),
		Error:        validUTF8(retries.Text),
		Count:        count,
		Attempt:      int64(retries.Failed) + 1,
		NextDue:      time.UnixMilli(retries.NextDue).UTC(),
		Sample:       retries.Sample,
	}

	return retryGroupJSON{
		RetryGroup: fields,
		id:         errorGroupID{queue: queue, group: retries.ErrorClass},
		total:      retries.Count,
	}
}

// parseStateFilter converts the name of a state in the API to the store's state. The store has no states for
// "retrying", "waiting" and "live", so it also returns a copy of filter that selects those messages.
func parseStateFilter(name string, filter storage.MessageFilter) (storage.MessageState, storage.MessageFilter, error) {
	filter.Retrying = name == apitypes.Retrying
	filter.AndDelayed = name == apitypes.Waiting
	filter.Live = name == apitypes.Live

	switch {
	case filter.Retrying:
		return storage.Delayed, filter, nil
	case filter.AndDelayed, filter.Live:
		return storage.Ready, filter, nil
	}

	state, err := storage.ParseMessageState(name)
	if err != nil {
		return state, filter, badRequest{err}
	}
	return state, filter, nil
}

// addRetryErrorFilter makes filter select the retries of a group, or those that have a literal error. The group need
// not be listed, because groups come and go as their messages are delivered.
func addRetryErrorFilter(store Store, queue, errorText string, filter *storage.MessageFilter) {
	filter.HasErrorClass = true

	groups, _ := store.RetryGroups([]byte(queue))
	var legacyGroups []uint64 // the groups that differ only by host name, which an earlier release listed as errorText
	for _, group := range groups {
		if validUTF8(group.Text) == errorText {
			filter.ErrorClass = group.ErrorClass
			return
		}

		textWithoutHosts := storage.EarlierErrorTexts(validUTF8(group.Text))[0]
		if textWithoutHosts == errorText {
			legacyGroups = append(legacyGroups, group.ErrorClass)
		}
	}

	filter.MoreErrorClasses = append(filter.MoreErrorClasses, legacyGroups...)
	filter.ErrorClass = storage.RetryErrorClass(errorText)

	// A group's text has its variable parts masked already, so masking changes only a literal error.
	isLiteral := storage.ErrorText(errorText) != errorText
	if isLiteral {
		filter.Error = errorText
	}
}
