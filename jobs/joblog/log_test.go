package joblog

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/testmode"
	"qserver/internal/apitypes"
	"qserver/jobs/attempts"
	"qserver/jobs/jobinfo"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func start(t testing.TB, o Options) *Log {
	if o.Dir == "" {
		o.Dir = filepath.Join(t.TempDir(), "job-log")
	}
	o.Size = max(o.Size, MinSize)
	l := New(o)
	l.Start()
	l.flush(t.Context())
	t.Cleanup(func() {
		select {
		case <-l.stop:
			<-l.done
		default:
			l.Close(context.Background())
		}
	})
	return l
}

func rails(class, id string, argument any) string {
	return fmt.Sprintf(`{"job_class":%q,"job_id":%q,"arguments":[%#v]}`, class, id, argument)
}

func add(l *Log, queue string, id int, body string) {
	l.Add(&attempts.Ended{Time: time.Now().UnixMilli(), Queue: queue, ID: uint64(id), Attempt: 1, Outcome: apitypes.OutcomeSucceeded,
		Worker: "web-1:4242", Run: time.Duration(id%9973) * time.Microsecond, Body: []byte(body), NoBody: body == ""})
}

// fill adds the messages 1 to n, with a pause after every hundred.
func fill(t testing.TB, l *Log, n int, pause time.Duration) {
	random := testmode.Rand(t)
	for id := 1; id <= n; id++ {
		add(l, "mail", id, rails("MailJob", fmt.Sprintf("%x-%x", random.Uint64(), random.Uint64()), fmt.Sprint("gid://shop/User/", id)))
		if id%100 == 0 {
			l.flush(t.Context())
			time.Sleep(pause)
		}
	}
}

func gapsOf(h apitypes.JobHistory) string {
	var all []string
	for _, g := range h.Coverage[0].Gaps {
		all = append(all, fmt.Sprint(g.Reason, ":", g.Entries))
	}
	slices.Sort(all)
	return strings.Join(all, " ")
}

func want(t testing.TB, h apitypes.JobHistory, jobs, gaps string) {
	t.Helper()
	if idsOf(h.Jobs) != jobs || gapsOf(h) != gaps {
		t.Errorf("got jobs %s and gaps %q, want %s and %q", idsOf(h.Jobs), gapsOf(h), jobs, gaps)
	}
}

func TestLineIsJSON(t *testing.T) {
	const odd = "\"\\\n\x00\x1b\u009b<請求書>,\"id\":7,"
	a := apitypes.Attempt{Time: fromNanos(1e18 + 1), Queue: odd, QueueEscaped: "e", ID: 1<<64 - 1, JobID: odd, Attempt: 2, Class: odd,
		Outcome: "dead", Error: odd, WaitMS: 3, RunMS: 0.004, Worker: odd, Trace: odd, Arguments: odd, Truncated: true}
	l := appendLine(nil, &a)
	var got apitypes.Attempt
	must(t, json.Unmarshal(l, &got))
	if got != a {
		t.Errorf("%s reads as %+v, want %+v", l, got, a)
	}
	if id, _ := l.ids(); !l.wellFormed() || id != a.ID {
		t.Errorf("%s: wellFormed is %v and the ID is %d, want true and %d", l, l.wellFormed(), id, a.ID)
	}
	if l.stringField(argumentsKey) != odd || l.queue() != odd {
		t.Errorf("%s has arguments %q and queue %q, want %q for both", l, l.stringField(argumentsKey), l.queue(), odd)
	}
}

func TestMaskedArgumentsStayMasked(t *testing.T) {
	hidden, err := os.ReadFile("../jobinfo/testdata/celery-hidden.txt")
	must(t, err)
	const secret = "W1siNDI0MiJd"
	long := strings.Replace(string(hidden), secret, strings.Repeat(secret, 6000), 1)[:jobinfo.MaxInput]
	for _, body := range []string{string(hidden), long, strings.Replace(string(hidden), `"task"`, `"x"`, 1),
		strings.NewReplacer(`"retries": 0`, `"retries": 1`, "<card>", secret).Replace(string(hidden)),
		`{"job_class":"J","job_id":"1","qserver_private":true,"arguments":["4242"]}`} {
		if a := describe(&attempts.Ended{Body: []byte(body)}, nil); strings.Contains(a.Arguments, secret) || strings.Contains(a.Arguments, `"4242"`) {
			t.Errorf("logged %.80s", a.Arguments)
		}
	}
	const plain = `{"body": "hello"}`
	if a := describe(&attempts.Ended{Body: []byte(plain)}, nil); a.Arguments != plain {
		t.Errorf("a plain body became %q", a.Arguments)
	}
}

func TestSizeBoundsTheFiles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, began := start(t, Options{}), time.Now()
		fill(t, l, 40_000, time.Millisecond)
		entries, err := os.ReadDir(l.opts.Dir)
		must(t, err)
		var size int64
		for _, e := range entries {
			info, err := e.Info()
			must(t, err)
			if size += info.Size(); info.Mode() != 0o600 {
				t.Errorf("%s has mode %s", e.Name(), info.Mode())
			}
		}
		if st := l.Stats(); size > MinSize || size < MinSize/2 || st != (Stats{Entries: 40_000, Bytes: size}) {
			t.Errorf("%d bytes on disk, and %+v", size, st)
		}
		h := find(t, Query{ID: 1}, l)
		want(t, h, "[]", "")
		first := h.Coverage[0].From.Sub(began).Milliseconds()*100 + 1
		want(t, find(t, Query{ID: uint64(first)}, l), fmt.Sprintf("[[%d]]", first), "")
	})
}

func TestRestart(t *testing.T) {
	const stopped, damaged = "stopped:0", "stopped:0 unreadable:0"
	edit := func(name string, change func(string) string) error {
		text, _ := os.ReadFile(name)
		return os.WriteFile(name, []byte(change(string(text))), 0o600)
	}
	for _, tt := range []struct {
		name, gaps string
		corruption func(v view) error
	}{
		{"clean", stopped, func(view) error { return nil }},
		{"crash", "crashed:0", func(view) error {
			return edit(stateName, strings.NewReplacer(`"stopped":true`, `"stopped":false`).Replace)
		}},
		{"torn line", stopped, func(v view) error { return edit(v.active.plainName(), func(s string) string { return s + s[:50] }) }},
		{"while compressing", stopped, func(view) error { return os.WriteFile(tempName, []byte("x"), 0o600) }},
		{"after compressing", stopped, func(v view) error { return os.WriteFile(v.closed[2].plainName(), []byte("x"), 0o600) }},
		{"missing file", damaged, func(v view) error { return os.Remove(v.closed[1].compressedName()) }},
		{"empty file", damaged, func(v view) error { return os.Truncate(v.closed[1].compressedName(), 0) }},
		{"short file", damaged, func(v view) error { return os.Truncate(v.closed[1].compressedName(), 999) }},
		{"missing active file", damaged, func(v view) error { return os.Remove(v.active.plainName()) }},
		{"missing state", "unreadable:0", func(view) error { return os.Remove(stateName) }},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Chdir(t.TempDir())
			synctest.Test(t, func(t *testing.T) {
				l := start(t, Options{Dir: "."})
				fill(t, l, 2000, time.Millisecond)
				l.Close(t.Context())
				must(t, tt.corruption(l.view))
				time.Sleep(time.Minute)
				l = start(t, l.opts)
				add(l, "mail", 5000, "user 7")
				want(t, find(t, Query{Search: "7"}, l), "[[5000] [7]]", tt.gaps)
				if entries, _ := os.ReadDir("."); len(entries) != len(l.flush(t.Context()).closed)+2 {
					t.Errorf("files remain: %v", entries)
				}
			})
		})
	}
}

func TestDirectoryRemovedWhileRunning(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := start(t, Options{})
		fill(t, l, 1000, time.Millisecond)
		must(t, os.RemoveAll(l.opts.Dir))
		want(t, find(t, Query{}, l), "[]", "unreadable:0")
		time.Sleep(time.Minute)
		add(l, "mail", 5000, "x")
		want(t, find(t, Query{}, l), "[[5000]]", "unreadable:0")
	})
}

func TestDropsWithoutRoom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var room atomic.Int64
		room.Store(1 << 30)
		l := start(t, Options{Room: room.Load})
		add(l, "mail", 1000, "x")
		l.flush(t.Context())
		before := l.Stats()
		room.Store(0)
		fill(t, l, 300, time.Millisecond)
		if before.Dropped = 300; l.Stats() != before {
			t.Errorf("got %+v, want %+v", l.Stats(), before)
		}
		l.Close(t.Context())
		l = start(t, l.opts)
		want(t, find(t, Query{}, l), "[[1000]]", "dropped:300 stopped:0")
		room.Store(1 << 30)
		add(l, "mail", 1001, "x")
		want(t, find(t, Query{}, l), "[[1001] [1000]]", "dropped:300 stopped:0")
	})
}

func liveHeap() int64 {
	var m runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}

func TestHangingDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var hangs atomic.Bool
		resume, heap := make(chan struct{}), liveHeap()
		l := start(t, Options{Room: func() int64 {
			if hangs.Load() {
				<-resume
			}
			return 1 << 30
		}})
		fill(t, l, 1000, time.Millisecond)
		hangs.Store(true)
		hung := time.Now()
		for id := range 10_000 {
			add(l, "mail", 2000+id, strings.Repeat("x", 2000))
		}
		if used := liveHeap() - heap; used > 9<<19 {
			t.Errorf("the log uses %d bytes, which leaves too little of 8 MiB for searches", used)
		}
		if h := find(t, Query{ID: 999}, l); len(h.Jobs) != 1 || h.Coverage[0].To.After(hung) {
			t.Errorf("got %+v, want one job and coverage until %s", h, hung)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		l.Close(ctx)
		close(resume)
		<-l.done
		st, gaps := l.Stats(), gapsOf(find(t, Query{Search: "absent"}, start(t, l.opts)))
		if st.Entries+st.Dropped != 11_000 || !strings.HasPrefix(gaps, fmt.Sprintf("dropped:%d no_arguments:", st.Dropped)) {
			t.Errorf("%+v, and gaps %s", st, gaps)
		}
	})
}

func TestNoGapIsForgotten(t *testing.T) {
	var s state
	var all []apitypes.Gap
	random := testmode.Rand(t)
	for range 500 {
		at := fromNanos(random.Int64())
		g := apitypes.Gap{From: at, To: at, Entries: 1e15, Reason: []string{apitypes.GapNoArguments, apitypes.GapUnreadable}[random.IntN(2)]}
		all, s.Gaps = append(all, g), withGap(s.Gaps, g)
	}
	for _, g := range all {
		if !slices.ContainsFunc(s.Gaps, func(k apitypes.Gap) bool { return k.Reason == g.Reason && !k.From.After(g.From) && !k.To.Before(g.To) }) {
			t.Fatalf("lost %+v", g)
		}
	}
	if text, _ := json.Marshal(s); len(text) > stateBytes {
		t.Errorf("the state has %d bytes", len(text))
	}
}
