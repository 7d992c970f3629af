package api

import (
	"fmt"
	"strings"
	"time"

	"qserver/internal/apitypes"
	"qserver/storage"
)

// listFailures responds with {"failures": […], "next": "…"}, for the queue in the path or for all queues.
func listFailures(r *request) error {
	p, err := newPager(r, func(g *storage.FailureGroup) string { return errorGroupKey(g.Count, "", g.Key) })
	if err != nil {
		return err
	}
	f, err := r.queriedJobs(p.query)
	if err != nil {
		return err
	}

	all := r.URL.Path == Prefix+"/failures"
	filter := p.query.Get("filter")
	listed := false
	for _, g := range full(r.store).FailureGroups() {
		if (all && r.sees(g.Queue)) || (!all && g.Queue == r.of.Name) {
			listed = true
			if (f.Class == "" || g.Class == f.Class) && (strings.Contains(g.Text, filter) || strings.Contains(g.Class, filter)) {
				p.add(g)
			}
		}
	}

	// Groups outlive an idle queue, so a missing queue is an error only if it has no groups either.
	if !all && !listed {
		if err := r.known(); err != nil {
			return err
		}
	}

	p.write("failures", func(g *storage.FailureGroup) any {
		return apitypes.FailureGroup{
			ID:           fmt.Sprintf("%016x", g.Key),
			Queue:        text(g.Queue),
			QueueEscaped: escape(g.Queue),
			Class:        text(g.Class),
			Error:        text(g.Text),
			LastError:    text(g.Error),
			Count:        g.Count,
			First:        time.UnixMilli(g.First).UTC(),
			Last:         time.UnixMilli(g.Last).UTC(),
		}
	})
	return nil
}
