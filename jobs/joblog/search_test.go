package joblog

import (
	"cmp"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/testmode"
	"qserver/internal/apitypes"
	"qserver/jobs/attempts"
)

func nodesOf(logs ...*Log) (nodes []Node) {
	for i, l := range logs {
		nodes = append(nodes, Node{fmt.Sprint("node", i), l.Scan})
	}
	return nodes
}

func page(t testing.TB, q Query, nodes []Node) apitypes.JobHistory {
	t.Helper()
	q.Permissions, q.Limit = cmp.Or(q.Permissions, "see=*"), cmp.Or(q.Limit, 100)
	h, err := Search(t.Context(), nodes, q)
	must(t, err)
	return h
}

func find(t testing.TB, q Query, logs ...*Log) apitypes.JobHistory {
	return page(t, q, nodesOf(logs...))
}

func allPages(t testing.TB, q Query, nodes []Node) (jobs []apitypes.LoggedJob) {
	for {
		h := page(t, q, nodes)
		if jobs = append(jobs, h.Jobs...); h.Next == "" {
			return jobs
		}
		var err error
		q.After, err = ParseCursor(h.Next)
		must(t, err)
	}
}

func idsOf(jobs []apitypes.LoggedJob) string {
	ids := make([][]uint64, len(jobs))
	for i, job := range jobs {
		for _, a := range job.Attempts {
			ids[i] = append(ids[i], a.ID)
		}
	}
	return fmt.Sprint(ids)
}

func TestSearch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		logs := []*Log{start(t, Options{}), start(t, Options{})}
		logs[0].Add(&attempts.Ended{Time: time.Now().UnixMilli(), Queue: "q", ID: 9, Trace: "request-77"})
		for i, e := range []struct {
			queue string
			id    int
			body  string
		}{
			{"mail", 1, rails(`App\Mail`, "a", 4711)},
			{"mail", 2, rails(`App\Mailer`, "b", 47110)},
			{"p\xff", 3, `{"to":"佐藤","user":4711}`},
			{"retry", 4, rails(`App\Mail`, "a", 4711)},
			{"retry", 4, ""},
			{"mail", 5, rails(recurringClass, "daily", "x")},
			{"mail", 6, rails(recurringClass, "daily", "x")},
		} {
			time.Sleep(time.Millisecond)
			add(logs[i%2], e.queue, e.id, e.body)
		}
		for _, tt := range []struct {
			Query
			want string
		}{
			{Query{}, "[[6] [5] [4 4 1] [3] [2] [9]]"},
			{Query{Search: "4711"}, "[[4 4 1] [3]]"},
			{Query{Search: `App\Mail 4711`}, "[[4 4 1]]"},
			{Query{Search: `"佐藤"`}, "[[3]]"},
			{Query{Search: "b"}, "[[2]]"},
			{Query{Search: "request-77"}, "[[9]]"},
			{Query{Search: "succeeded"}, "[]"},
			{Query{Class: `App\Mail`}, "[[4 4 1]]"},
			{Query{ID: 1}, "[[4 4 1]]"},
			{Query{Queue: []byte("p\xff")}, "[[3]]"},
			{Query{Queue: []byte("p\xfe")}, "[]"},
			{Query{Search: "4711", Permissions: "see=mail count=*"}, "[[1]]"},
		} {
			for _, tt.Limit = range []int{1, 2, 100} {
				if got := idsOf(allPages(t, tt.Query, nodesOf(logs...))); got != tt.want {
					t.Errorf("%+v: got %s, want %s", tt.Query, got, tt.want)
				}
			}
		}
	})
}

// hurried returns a node that runs out of time after one file.
func hurried(l *Log) Node {
	return Node{Scan: func(ctx context.Context, r Request) (Result, error) {
		l.flush(ctx)
		r.Budget = 0
		return l.Scan(ctx, r)
	}}
}

func TestPagesLoseNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const n = 3000
		random, logs := testmode.Rand(t), []*Log{start(t, Options{}), start(t, Options{})}
		for i := range n { // the clock is set back twice, and one job has very many attempts
			job := max(0, random.IntN(1000)-200)
			logs[random.IntN(2)].Add(&attempts.Ended{Time: time.Now().UnixMilli() + int64(i%1100/7), Queue: "q", ID: uint64(i + 1),
				Body: []byte(rails("Job", fmt.Sprint(job), strings.Repeat("x", 100)))})
		}
		for _, nodes := range [][]Node{nodesOf(logs...), {hurried(logs[0]), hurried(logs[1])}} {
			seen := make(map[uint64]bool)
			for _, job := range allPages(t, Query{Limit: 400}, nodes) {
				for _, a := range job.Attempts {
					seen[a.ID] = true
				}
			}
			if len(seen) != n {
				t.Errorf("the pages have %d of %d attempts", len(seen), n)
			}
		}
	})
}

func TestCoverageOfIncompleteSearch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, began := start(t, Options{}), time.Now()
		fill(t, l, 2000, time.Millisecond)
		silent := Node{"silent", func(ctx context.Context, _ Request) (Result, error) { <-ctx.Done(); return Result{}, ctx.Err() }}
		nodes := []Node{hurried(l), silent, {"off", (*Log)(nil).Scan}}
		h := page(t, Query{ID: 1}, nodes)
		if len(h.Jobs) > 0 || h.Next == "" {
			t.Errorf("the first page has %d jobs and the cursor %q, want no jobs and a cursor", len(h.Jobs), h.Next)
		}
		if c := h.Coverage[0]; !c.From.After(began) {
			t.Errorf("the hurried node searched from %v, want a time after %v", c.From, began)
		}
		if c := h.Coverage[1]; c.Node != "silent" || c.Error == "" {
			t.Errorf("the silent node has coverage %+v, want its name and an error", c)
		}
		if c := h.Coverage[2]; !c.Off {
			t.Errorf("the node without a log has coverage %+v, want Off", c)
		}
		if got := idsOf(allPages(t, Query{ID: 1}, nodes)); got != "[[1]]" {
			t.Errorf("the later pages have %s", got)
		}
		if !page(t, Query{ID: 2000}, nodes).Partial {
			t.Error("a job is reported as complete, although files were not read")
		}
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		if _, err := Search(ctx, nodes, Query{Permissions: "see=*"}); !errors.Is(err, context.Canceled) {
			t.Errorf("a canceled search returned %v", err)
		}
	})
}

func TestRotationDuringSearch(t *testing.T) {
	l := start(t, Options{})
	add(l, "mail", 5000, "x")
	s := &scan{log: l, view: l.flush(t.Context())}
	fill(t, l, 2000, time.Millisecond) // the plain file outlasts one rotation
	m, err := newMatcher(Query{Permissions: "see=*", Limit: 10}, nil)
	must(t, err)
	if s.run(t.Context(), m, nil); len(s.Lines) != 1 || len(s.Coverage.Gaps) > 0 {
		t.Errorf("got %q and %+v", s.Lines, s.Coverage)
	}
}

func TestSymfonyRetryKeepsItsJob(t *testing.T) {
	read := func(name string) []byte {
		body, err := os.ReadFile(name)
		must(t, err)
		return body
	}
	php := read("testdata/symfony-retry-php.txt")
	for id, body := range map[uint64][]byte{
		42: read("../jobinfo/testdata/symfony-php.txt"),
		43: php,
		44: base64.StdEncoding.AppendEncode(nil, php),
		45: read("testdata/symfony-retry-json.txt"),
	} {
		if a := describe(&attempts.Ended{ID: id, Body: body}, nil); a.JobID != "message-42" {
			t.Errorf("message %d has the job ID %q", id, a.JobID)
		}
	}
}

func BenchmarkTargetSearch(b *testing.B) {
	l := start(b, Options{Size: 1 << 30})
	fill(b, l, 1_000_000, 0)
	for _, q := range []Query{{Search: "4711"}, {Search: "user/4711", IgnoreCase: true}} {
		b.Run(fmt.Sprint("ignore-case=", q.IgnoreCase), func(b *testing.B) {
			for b.Loop() {
				began := time.Now()
				jobs := allPages(b, q, nodesOf(l))
				b.Logf("%s for %+v", time.Since(began), l.Stats())
				testmode.Target(b, "searching a million entries", time.Since(began), 2*time.Second)
				if got := idsOf(jobs); got != "[[4711]]" {
					b.Errorf("found %s", got)
				}
			}
		})
	}
}

func TestShortenedArgumentsAreAGap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := start(t, Options{})
		add(l, "mail", 1, strings.Repeat("x", maxText)+" 4711")
		add(l, "other", 2, "1")
		want(t, find(t, Query{Search: "4711"}, l), idsOf(nil), "no_arguments:1")
		want(t, find(t, Query{Search: "4711", Queue: []byte("other")}, l), idsOf(nil), "")
	})
}

func TestRetryBetweenPagesHidesNoJob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := start(t, Options{})
		add(l, "mail", 1, "old")
		add(l, "mail", 2, "new")
		after, err := ParseCursor(find(t, Query{Limit: 1}, l).Next)
		must(t, err)
		add(l, "mail", 1, "old")
		if h := find(t, Query{Limit: 1, After: after}, l); len(h.Jobs) != 1 || len(h.Jobs[0].Attempts) != 2 {
			t.Errorf("the second page has %s, want both attempts of message 1", idsOf(h.Jobs))
		}
	})
}
