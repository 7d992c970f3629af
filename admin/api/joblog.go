package api

import (
	"errors"
	"fmt"
	"net/http"
	"strconv"

	"qserver/internal/apitypes"
	"qserver/internal/jobinfo"
	"qserver/internal/joblog"
)

func searchJobLog(r *request) error {
	q, err := r.jobLogQuery()
	if err != nil {
		return err
	}
	r.releaseAll() // a search can wait for a silent node, which must not hold up other lists
	found := apitypes.JobHistory{Jobs: []apitypes.LoggedJob{}, Coverage: []apitypes.Coverage{{Off: true}}}
	if r.h.JobLog != nil {
		if found, err = r.h.JobLog(r.Context(), q); err != nil {
			return err
		}
	}
	if err := r.acquire(r.h.lists); err != nil {
		return err
	}
	r.answerSoon(0)
	WriteJSON(r.w, http.StatusOK, found)
	return nil
}

func (r *request) jobLogQuery() (q joblog.Query, err error) {
	query, limit, err := r.list()
	if err != nil {
		return q, err
	}
	q = joblog.Query{Queue: []byte(query.Get("queue")), Class: query.Get("class"), Search: query.Get("search"), Limit: limit,
		User: r.user.Name, Rights: r.user.Rights.String()}
	if query.Has("class") && q.Class == "" || query.Has("search") && jobinfo.NewSearch(q.Search).Text() == "" {
		return q, badRequest{errors.New("class and search must not be empty; omit them to list all jobs")}
	}
	if id := query.Get("id"); id != "" {
		if q.ID, err = strconv.ParseUint(id, 10, 64); err != nil || q.ID == 0 {
			return q, badRequest{fmt.Errorf("id is %q; it must be the number of a message; use search for a framework's job ID", id)}
		}
	}
	if q.After, err = joblog.ParseCursor(query.Get("after")); err != nil {
		return q, badRequest{err}
	}
	if len(q.Queue) > 0 {
		return q, r.may(r.needs, string(q.Queue))
	}
	return q, nil
}
