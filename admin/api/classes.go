package api

import (
	"cmp"
	"errors"
	"net/http"
	"net/url"

	"qserver/admin/routes"
	"qserver/internal/apitypes"
	"qserver/internal/httpjson"
	"qserver/jobs/attempts"
	"qserver/jobs/jobinfo"
	"qserver/storage"
)

// addJobFilter restricts filter to the jobs of a class, and to those that match a search. A nil class or search means
// that the request has none. An empty one is an error, because it would select all messages.
func addJobFilter(class, search *string, ignoreCase bool, filter *storage.MessageFilter) error {
	if class != nil {
		filter.Class = *class
		if filter.Class == "" {
			return badRequest{errors.New("class is empty; to select all job classes, leave it out")}
		}
	}

	if search != nil {
		filter.Search = *search
		if jobinfo.NewSearch(filter.Search).Text() == "" {
			return badRequest{errors.New("search is empty; to select all messages, leave it out")}
		}
		filter.IgnoreCase = ignoreCase
	}
	return nil
}

// parseJobFilter returns the filter for the parameters class, search and ignore_case.
func (r *request) parseJobFilter(query url.Values) (filter storage.MessageFilter, err error) {
	ignoreCase := cmp.Or(query.Get("ignore_case"), "false")
	if ignoreCase != "true" && ignoreCase != "false" {
		return filter, badRequest{errors.New("ignore_case must be true or false")}
	}

	class := optionalParameter(query, "class")
	search := optionalParameter(query, "search")
	err = addJobFilter(class, search, ignoreCase == "true", &filter)
	return filter, err
}

// optionalParameter returns the value of a query parameter, or nil if it is absent.
func optionalParameter(query url.Values, name string) *string {
	if !query.Has(name) {
		return nil
	}
	return new(query.Get(name))
}

// listClasses responds with a page of statistics by job class, for the queue in the path or for all queues.
func listClasses(r *request) error {
	sortKey := func(row *apitypes.Class) string { return escapeName(row.Queue) + " " + row.Class }
	page, err := newPager(r, sortKey)
	if err != nil {
		return err
	}

	jobFilter, err := r.parseJobFilter(page.query)
	if err != nil {
		return err
	}

	classes := r.store.Classes()
	var metadata apitypes.ClassList // the response's fields other than the rows
	err = r.runThrottled(r.handler.scanThrottle, func() error {
		// Read these after the wait, so that they match the rows. The mark is that of the latest deploy.
		metadata = apitypes.ClassList{SinceMS: classes.Since(), Mark: classes.LastMark()}
		return r.addClassRows(page, classes.List(), jobFilter.Class)
	})
	if err != nil {
		return err
	}

	// Only a request for a single class gets its time series.
	withSeries := jobFilter.Class != ""
	toJSON := func(row *apitypes.Class) any { return classRowToJSON(*row, classes, withSeries) }
	page.write("classes", toJSON, metadata)
	return nil
}

// addClassRows adds to page the rows that are in the request's scope and, unless onlyClass is empty, of that job class.
func (r *request) addClassRows(page *pager[apitypes.Class], rows []apitypes.Class, onlyClass string) error {
	allQueues := r.URL.Path == routes.APIPrefix+"/classes"
	hasAnyClass := false // even one that ?class= excludes
	for _, row := range rows {
		if !r.inListScope(row.Queue, allQueues) {
			continue
		}

		hasAnyClass = true
		if onlyClass == "" || row.Class == onlyClass {
			page.add(row)
		}
	}

	// The counts outlive an idle queue, so a missing queue is an error only if it has no rows either.
	if allQueues || hasAnyClass {
		return nil
	}
	return r.checkQueueExists()
}

// classRowToJSON returns the JSON form of row, optionally with its time series.
func classRowToJSON(row apitypes.Class, classes *attempts.Classes, withSeries bool) apitypes.Class {
	if withSeries {
		row.Series = classes.Series(row.Queue, row.Class)
	}

	row.QueueEscaped = escapeName(row.Queue) // from the raw name, which the next line replaces
	row.Queue = validUTF8(row.Queue)
	return row
}

// inListScope reports whether a list covers queue. It covers either all queues that the sender may see, or the one in
// the path.
func (r *request) inListScope(queue string, allQueues bool) bool {
	if allQueues {
		return r.mayListQueue(queue)
	}
	return queue == r.scope.Name
}

// showBacklog responds with the number of messages per job class, for one state of the queue in the path. The result
// may come from the scan cache.
func showBacklog(r *request) error {
	if err := r.checkQueueExists(); err != nil {
		return err
	}

	query, err := r.parseQuery()
	if err != nil {
		return err
	}
	stateName := cmp.Or(query.Get("state"), "ready")
	state, err := storage.ParseMessageState(stateName)
	if err != nil {
		return badRequest{err}
	}

	key := scanKey{queue: r.scope.Name, state: state}
	found, err := r.cachedScan(key, func(scan *classScan) (err error) {
		name := []byte(r.scope.Name)
		scan.backlog, err = r.store.CountClasses(r.Context(), name, state, storage.MessageFilter{}, scanLimit)
		return ignoreNotFound(err)
	})
	if err != nil {
		return err
	}

	httpjson.Write(r.w, http.StatusOK, found.backlog)
	return nil
}
