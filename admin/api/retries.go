package api

import (
	"time"

	"qserver/internal/apitypes"
	"qserver/storage"
)

type retryGroupJSON struct {
	apitypes.RetryGroup
	id    errorGroupID
	total int64 // of all job classes
}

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
	allQueues := r.URL.Path == Prefix+"/retries"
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
	groups, complete := asFullStore(l.req.store).RetryGroups([]byte(queue))
	if !complete {
		l.partial = true
	}

	for _, g := range groups {
		id := errorGroupID{queue, g.Group}
		if count, ok := l.classes.match(id, g.Text, g.Count); ok {
			row := newRetryGroupRow(queue, g, count)
			row.Partial = !complete
			l.page.add(row)
		}
	}
}

// addClassesAndSample completes a row with its job classes and a sample message.
func (l *retryList) addClassesAndSample(g *retryGroupJSON) {
	g.Class, g.Breakdown = l.classes.describe(g.id, g.total, g.Count)
	g.Sample = l.classes.sample(g.id, g.total, g.Count, g.Sample)
	if l.classes.wantedClass != "" && g.ClassesPartial {
		g.Partial = true
	}
}

// write responds with the page.
func (l *retryList) write() {
	extra := struct {
		Partial bool `json:"partial,omitempty"`
	}{l.partial}
	l.page.write("retries", rowAsIs, extra)
}

// newRetryGroupRow returns the row for g. count is how many of its retries the request selects.
func newRetryGroupRow(queue string, g storage.RetryGroup, count int64) retryGroupJSON {
	group := apitypes.RetryGroup{
		Queue:        validUTF8(queue),
		QueueEscaped: escapeName(queue),
		Error:        validUTF8(g.Text),
		Count:        count,
		Attempt:      int64(g.Failed) + 1,
		NextDue:      time.UnixMilli(g.NextDue).UTC(),
		Sample:       g.Sample,
	}
	return retryGroupJSON{RetryGroup: group, id: errorGroupID{queue, g.Group}, total: g.Count}
}

// parseStateFilter converts the name of a state in the API to the store's state. The store has no states for
// "retrying", "waiting" and "live", so it also returns a copy of f that selects those messages.
func parseStateFilter(name string, f storage.MessageFilter) (storage.MessageState, storage.MessageFilter, error) {
	f.Retrying = name == apitypes.Retrying
	f.AndDelayed = name == apitypes.Waiting
	f.Live = name == apitypes.Live
	switch {
	case f.Retrying:
		return storage.Delayed, f, nil
	case f.AndDelayed, f.Live:
		return storage.Ready, f, nil
	}

	state, err := storage.ParseMessageState(name)
	if err != nil {
		err = badRequest{err}
	}
	return state, f, err
}

// addRetryErrorFilter makes f select the retries of a group, or those that have a literal error. The group need not be
// listed, because groups come and go as their messages are delivered.
func addRetryErrorFilter(st Store, queue, errorText string, f *storage.MessageFilter) {
	f.HasGroup = true
	groups, _ := asFullStore(st).RetryGroups([]byte(queue))
	var legacyGroups []uint64 // the groups that differ only by host name, which an earlier release listed as errorText
	for _, g := range groups {
		if validUTF8(g.Text) == errorText {
			f.Group = g.Group
			return
		}
		textWithoutHosts := storage.EarlierErrorTexts(validUTF8(g.Text))[0]
		if textWithoutHosts == errorText {
			legacyGroups = append(legacyGroups, g.Group)
		}
	}
	f.MoreGroups = append(f.MoreGroups, legacyGroups...)
	f.Group = storage.RetryGroupOf(errorText)

	// A group's text has its variable parts masked already, so masking changes only a literal error.
	isLiteral := storage.ErrorText(errorText) != errorText
	if isLiteral {
		f.Error = errorText
	}
}
