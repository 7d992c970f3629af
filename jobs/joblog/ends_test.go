package joblog

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/internal/apitypes"
	"qserver/jobs/attempts"
)

// storiesOf lists the IDs and outcomes of each job's entries.
func storiesOf(jobs []apitypes.LoggedJob) string {
	stories := make([][]string, len(jobs))
	for i, job := range jobs {
		for _, a := range job.Attempts {
			stories[i] = append(stories[i], fmt.Sprint(a.Outcome, ":", a.ID))
		}
	}
	return fmt.Sprint(stories)
}

func TestSearchShowsEachEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		logs := []*Log{start(t, Options{}), start(t, Options{})}
		var lastTime int64
		for i, e := range []struct {
			outcome, queue string
			id             uint64
			body           string
		}{
			{"purged", "mail", 0, ""},
			{"enqueued", "mail", 1, "ann"},
			{"enqueued", "mail", 2, "ann"},
			{"succeeded", "mail", 2, "ann"},
			{"enqueued", "mail", 3, "bob"},
			{"moved", "mail", 3, ""},
			{"enqueued", "late", 3, "bob"},
			{"enqueued", "mail", 4, "cy"},
			{"failed", "mail", 4, "cy"},
			{"duplicate", "mail", 0, "dee"},
			{"duplicate", "mail", 0, "dee"},
			{"duplicate", "mail", 0, "eve"},
			{"purged", "mail", 0, ""},
			{"enqueued", "mail", 5, rails("Sync", "a", "fay")},
			{"replaced", "mail", 5, ""},
			{"enqueued", "mail", 5, rails("Sync", "b", "gus")},
			{"replaced", "mail", 5, ""},
			{"enqueued", "mail", 5, rails("Sync", "c", "hal")},
			{"purged", "mail", 0, ""},
			{"enqueued", "mail", 6, `{"to":"ida","password":"hunter2"}`},
			{"expired", "mail", 6, ""},
		} {
			time.Sleep(time.Millisecond)
			lastTime = time.Now().UnixNano()
			logs[i%2].Add(&attempts.Ended{Time: time.Now().UnixMilli(), Queue: e.queue, ID: e.id, Outcome: e.outcome, Body: []byte(e.body)})
		}

		for _, tt := range []struct {
			Query
			want string
		}{
			{Query{Search: "ann"}, "[[purged:1 enqueued:1] [succeeded:2 enqueued:2]]"},
			{Query{Search: "ann", Outcomes: []string{"purged"}}, "[[purged:1 enqueued:1]]"},
			{Query{Search: "bob"}, "[[enqueued:3 moved:3 enqueued:3]]"},
			{Query{ID: 4}, "[[purged:4 failed:4 enqueued:4]]"},
			{Query{Search: "dee"}, "[[duplicate:0] [duplicate:0]]"},
			{Query{Search: "gus"}, "[[replaced:5 enqueued:5]]"},
			{Query{Search: "hal"}, "[[purged:5 enqueued:5]]"},
			{Query{Search: "ida", Outcomes: []string{"expired"}}, "[[expired:6 enqueued:6]]"},
			{Query{Outcomes: []string{"expired"}}, "[[expired:6 enqueued:6]]"},
			{Query{Search: "hunter2"}, "[]"},
		} {
			if got := storiesOf(allPages(t, tt.Query, nodesOf(logs...))); got != tt.want {
				t.Errorf("%+v: got %s, want %s", tt.Query, got, tt.want)
			}
		}

		// An end lacks arguments only if the time range may exclude its arrival.
		if gaps := gapsOf(find(t, Query{Search: "ann"}, logs...)); strings.Contains(gaps, apitypes.GapNoArguments) {
			t.Errorf("the whole log has the gaps %s", gaps)
		}
		want(t, find(t, Query{Search: "ida", Since: lastTime}, logs...), "[]", "no_arguments:1")
	})
}
