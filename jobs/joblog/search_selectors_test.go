package joblog

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/testmode"
	"qserver/internal/apitypes"
	"qserver/jobs/attempts"
	"qserver/jobs/errorclass"
)

func TestSelectors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, began := start(t, Options{}), time.Now()
		second := func(n time.Duration) int64 { return began.Add(n * time.Second).UnixNano() }
		for i, e := range []struct{ job, argument, outcome, error string }{
			{"a", "Dora@Example.com", "handled", "HTTP 503 for order 17\nat line 3"},
			{"b", "MÜLLER", "dead", "Net::ReadTimeout with token=12345"},
			{"c", "dead", "succeeded", ""},
			{"a", "Dora@Example.com", "succeeded", ""},
		} {
			time.Sleep(time.Second)
			l.Add(&attempts.Ended{Time: time.Now().UnixMilli(), Queue: "q", ID: uint64(i + 1), Outcome: e.outcome, Error: []byte(e.error),
				Body: []byte(rails("Job", e.job, e.argument))})
		}
		for _, tt := range []struct {
			Query
			want string
		}{
			{Query{Since: second(3)}, "[[4] [3]]"},
			{Query{Until: second(3)}, "[[2] [1]]"},
			{Query{Since: second(2), Until: second(4)}, "[[3] [2]]"},
			{Query{Since: second(9)}, "[]"},
			{Query{Outcomes: []string{"dead"}}, "[[2]]"},
			{Query{Outcomes: []string{"dead", "handled"}, Until: second(4)}, "[[2] [1]]"},
			{Query{Error: "HTTP 503"}, "[[4 1]]"},
			{Query{Error: "HTTP 50"}, "[]"},
			{Query{Error: "[Job] HTTP 503 for order ‹n›"}, "[[4 1]]"},
			{Query{Error: "[Other] HTTP 503 for order ‹n›"}, "[]"},
			{Query{Error: "Net::ReadTimeout with token=‹n›"}, "[[2]]"},
			{Query{Error: "readtimeout", IgnoreCase: true}, "[[2]]"},
			{Query{Search: "dora@example.com"}, "[]"},
			{Query{Search: "dora@example.COM", IgnoreCase: true}, "[[4 1]]"},
			{Query{Search: "müller", IgnoreCase: true}, "[[2]]"},
			{Query{Search: "4711", IgnoreCase: true}, "[]"},
		} {
			tt.Limit = 1
			if got := idsOf(allPages(t, tt.Query, nodesOf(l))); got != tt.want {
				t.Errorf("%+v: got %s, want %s", tt.Query, got, tt.want)
			}
		}
		if c := find(t, Query{Until: second(-1)}, l).Coverage[0]; !c.From.IsZero() {
			t.Errorf("a range before the log's start has the coverage %+v", c)
		}
	})
}

func TestRangeReadsOnlyItsFiles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := start(t, Options{})
		fill(t, l, 2000, time.Millisecond)
		closed := l.flush(t.Context()).closed
		must(t, os.Remove(filepath.Join(l.opts.Dir, closed[0].compressedName())))
		must(t, os.Remove(filepath.Join(l.opts.Dir, closed[2].name())))
		q := Query{Since: closed[0].to, Until: closed[2].from, ID: 750, Permissions: "see=*"}
		for _, related := range []*Related{nil, {Messages: []uint64{750}}} {
			r, err := l.Scan(t.Context(), Request{Query: q, Related: related, Budget: time.Minute})
			must(t, err)
			if len(r.Lines) != 1 || len(r.Coverage.Gaps) > 0 {
				t.Errorf("got %q and %+v", r.Lines, r.Coverage)
			}
		}
	})
}

func hour(n int) time.Time { return time.Date(2020, 1, 2, n, 0, 0, 0, time.UTC) }

func TestLostLeadersAreGaps(t *testing.T) {
	logs := []apitypes.Coverage{{Node: "kept", From: hour(2), To: hour(9)}, {Node: "wiped", From: hour(7), To: hour(9)}}
	elections := []Election{{"wiped", hour(8)}, {"kept", hour(6)}, {"wiped", hour(5)}, {"removed", hour(3)}, {"kept", hour(1)}, {"ancient", hour(0)}}
	for period, want := range map[[2]int]string{{0, 9}: "[wiped 5-6 removed 3-5]", {0, 4}: "[removed 3-5]", {0, 3}: "[]", {6, 9}: "[]"} {
		var gaps []string
		for _, c := range pageCoverage(logs, elections, hour(period[0]), hour(period[1])) {
			for _, g := range c.Gaps {
				gaps = append(gaps, fmt.Sprintf("%s %d-%d", c.Node, g.From.Hour(), g.To.Hour()))
			}
		}
		if got := fmt.Sprint(gaps); got != want {
			t.Errorf("hours %v: got %s, want %s", period, got, want)
		}
	}
}

func TestRangeThatOnlyAFollowerCoversIsAGap(t *testing.T) {
	logs := []apitypes.Coverage{{Node: "leader", From: hour(7), To: hour(9)}, {Node: "follower", From: hour(1), To: hour(9)}}
	gaps := pageCoverage(logs, []Election{{"leader", hour(1)}}, hour(2), hour(3))[0].Gaps
	if len(gaps) != 1 || gaps[0] != (apitypes.Gap{From: hour(1), To: hour(7), Reason: apitypes.GapRemoved}) {
		t.Errorf("the leader's gaps are %+v, want only hours 1 to 7 as removed", gaps)
	}
}

func TestPrefilterPassesEveryMatch(t *testing.T) {
	spellings := [][]string{
		{"a", "A", `\u0041`, `\x41`}, {"k", "K", "\u212a"}, {"i", "İ"}, {"ü", "Ü", `\u00dc`, `\xfc`, `\xc3\xbc`}, {"山", `\u5c71`, `\\u5C71`},
		{"𠮷", `\ud842\udfb7`, `\U00020bb7`}, {"'", `\'`, "’", "ʼ", `\u0027`, `\x27`, "&#039;"}, {`"`, `\"`}, {"/", `\/`}, {`\`, `\\`},
		{"\n", `\n`, "·"}, {"\t", `\t`}, {"\x1b", `\x1b`, `\u001b`}, {"\u202e", `\u202e`}, {"\xff", "\ufffd", `\xff`}, {" "}, {"@"}, {"7"}, {"…"},
	}
	random := testmode.Rand(t)
	for range 20_000 {
		var text, arguments string
		for range 1 + random.IntN(3) {
			same := spellings[random.IntN(len(spellings))]
			text += same[random.IntN(len(same))]
			arguments += same[random.IntN(len(same))]
		}
		m, err := newMatcher(Query{Search: text, IgnoreCase: random.IntN(2) == 0, Permissions: "see=*"}, nil)
		must(t, err)
		if l := appendLine(nil, &apitypes.Attempt{Arguments: arguments}); m.hasText(l) && !m.prefilter.passes(l) {
			t.Fatalf("the search for %q, ignoring case: %t, skips %s", text, m.IgnoreCase, l)
		}
	}
}

func TestErrorClassFindsMaskedError(t *testing.T) {
	text := []byte("connect postgres://u:S@db failed {'password': 'S1'}")
	l := start(t, Options{})
	l.Add(&attempts.Ended{Time: time.Now().UnixMilli(), Queue: "q", ID: 1, Error: text})
	errorClass, _ := errorclass.Of(text)
	want(t, find(t, Query{Error: string(errorClass)}, l), "[[1]]", "")
}

func TestMaskedValuesAreAGap(t *testing.T) {
	l := start(t, Options{})
	l.Add(&attempts.Ended{Time: time.Now().UnixMilli(), Queue: "q", ID: 1, Error: []byte("cannot fetch token: 503")})
	add(l, "q", 2, "user=7&token=abc")

	for _, tt := range []struct {
		query      Query
		jobs, gaps string
	}{
		{Query{Error: "503"}, "[]", "masked:1"},
		{Query{Search: "abc"}, "[]", "masked:1"},
		{Query{Error: "cannot fetch"}, "[[1]]", ""},
		{Query{Search: "7"}, "[[2]]", ""},
		{Query{Search: "abc", Error: "503"}, "[]", ""},
		{Query{Search: "abc", Class: "Other"}, "[]", ""},
		{Query{Error: "503", Queue: []byte("other")}, "[]", ""},
	} {
		if h := find(t, tt.query, l); idsOf(h.Jobs) != tt.jobs || gapsOf(h) != tt.gaps {
			t.Errorf("%+v: got jobs %s and gaps %q, want %s and %q", tt.query, idsOf(h.Jobs), gapsOf(h), tt.jobs, tt.gaps)
		}
	}
}
