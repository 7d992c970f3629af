package api

import (
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"qserver/admin/history"
	"qserver/admin/routes"
	"qserver/internal/apitypes"
	"qserver/internal/httpjson"
	"qserver/internal/value"
	"qserver/jobs/jobinfo"
	"qserver/jobs/joblog"
)

// searchJobLog responds with the logged jobs that match the query, or with none if the job log is off.
func searchJobLog(r *request) error {
	params, limit, err := r.beginList() // takes one of Handler.listSlots, which limit concurrent listings
	if err != nil {
		return err
	}
	search, err := r.jobLogQuery(params, limit)
	if err != nil {
		return err
	}

	// Free the slot during the search, which can wait for an unresponsive node.
	r.releaseSlots()
	var found apitypes.JobHistory
	if r.handler.JobLog == nil {
		found.Jobs = []apitypes.LoggedJob{}
		found.Coverage = []apitypes.Coverage{{Off: true}} // tells the client that the job log is off
	} else {
		found, err = r.handler.JobLog(r.Context(), search)
		if err != nil {
			return err
		}
	}

	match := routes.Find(r.Method, r.URL)
	found.Ignored = match.UnusedParameters(r.URL.Query())

	// Take a slot again for writing the list. It is released when the request ends.
	if err := r.acquire(r.handler.listSlots); err != nil {
		return err
	}

	r.resetWriteDeadline()
	httpjson.Write(r.w, http.StatusOK, found)
	return nil
}

// jobLogQuery parses the parameters of a job log search, and checks the permission if they name a queue.
func (r *request) jobLogQuery(params url.Values, limit int) (search joblog.Query, err error) {
	search = joblog.Query{
		Queue:       []byte(params.Get("queue")),
		Class:       params.Get("class"),
		Search:      params.Get("search"),
		Limit:       limit,
		User:        r.user.Name,
		Permissions: r.user.Permissions.String(),
		Elections:   r.clusterElections(), // reveal former leaders whose entries are missing
	}

	if err := checkClassAndSearch(params); err != nil {
		return search, badRequest{err}
	}
	if search.ID, err = parseLoggedJobID(params.Get("id")); err != nil {
		return search, badRequest{err}
	}
	if search.After, err = joblog.ParseCursor(params.Get("after")); err != nil {
		return search, badRequest{err}
	}

	rangeErr := readTimeRange(params, &search)           // since, until
	selectorErr := readAttemptSelectors(params, &search) // error, ignore_case, outcome
	if err := errors.Join(rangeErr, selectorErr); err != nil {
		return search, badRequest{err}
	}

	if len(search.Queue) == 0 {
		return search, nil
	}
	return search, r.checkPermission(r.permission, string(search.Queue))
}

// checkClassAndSearch returns an error if the parameter class or search is given but empty.
func checkClassAndSearch(params url.Values) error {
	emptyClass := params.Has("class") && params.Get("class") == ""
	emptySearch := params.Has("search") && jobinfo.NewSearch(params.Get("search")).Text() == ""
	if emptyClass || emptySearch {
		return errors.New("class and search must not be empty; omit them to list all jobs")
	}
	return nil
}

// parseLoggedJobID parses the parameter id, and returns 0 if it is empty.
func parseLoggedJobID(text string) (uint64, error) {
	if text == "" {
		return 0, nil
	}

	id, err := strconv.ParseUint(text, 10, 64)
	if err != nil || id == 0 {
		return id, fmt.Errorf("id is %q; it must be the number of a message; use search for a framework's job ID", text)
	}
	return id, nil
}

// readAttemptSelectors parses the parameters error, ignore_case and outcome into search.
func readAttemptSelectors(params url.Values, search *joblog.Query) (err error) {
	search.Error = params.Get("error")
	if search.Error != "" && jobinfo.NewSearch(search.Error).Text() == "" {
		return errors.New("error must not be blank; omit it to list all jobs")
	}

	switch params.Get("ignore_case") {
	case "true":
		search.IgnoreCase = true
	case "", "false":
	default:
		return errors.New("ignore_case must be true or false")
	}

	outcomes := params.Get("outcome")
	if outcomes == "" {
		return nil
	}
	search.Outcomes, err = joblog.ParseOutcomes(outcomes)
	return err
}

// readTimeRange parses the parameters since and until into search. An absent one becomes 0, which means no limit.
func readTimeRange(params url.Values, search *joblog.Query) (err error) {
	now := time.Now()
	if search.Since, err = timeParameter(params, "since", now); err != nil {
		return err
	}
	if search.Until, err = timeParameter(params, "until", now); err != nil {
		return err
	}

	if search.Until != 0 && search.Since >= search.Until {
		return errors.New("since must be earlier than until")
	}
	return nil
}

// timeParameter reads a time, or a duration before now. It returns positive Unix ns, or 0 if the parameter is absent.
func timeParameter(query url.Values, name string, now time.Time) (int64, error) {
	text := query.Get(name)
	if text == "" {
		return 0, nil
	}

	at, err := time.Parse(time.RFC3339, text)
	if err != nil {
		ago, err := value.ParseDuration(text)
		if err != nil || ago < 0 {
			return 0, fmt.Errorf("%s is %q; use a duration such as 2h, or a time such as 2026-01-02T14:00:00Z, "+
				"with any + written as %%2B", name, text)
		}
		at = now.Add(-ago)
	}

	sinceEpoch := at.Sub(time.Unix(0, 0)) // unlike UnixNano, Sub does not overflow
	return max(1, sinceEpoch.Nanoseconds()), nil
}

// clusterElections returns the recorded elections of cluster leaders, newest first. It omits promotions of slaves.
func (r *request) clusterElections() (elections []joblog.Election) {
	if r.handler.History == nil {
		return nil
	}

	for _, event := range r.handler.History.Events() {
		isClusterNode := strings.Contains(event.Server, ":") // a promoted slave has a name without a port
		if event.Kind == history.Election && isClusterNode {
			elections = append(elections, joblog.Election{Node: event.Server, At: event.At})
		}
	}
	return elections
}
