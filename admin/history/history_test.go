package history_test

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"math"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/admin/history"
	"qserver/storage"
)

// fake is a store whose queues a test changes as it likes.
type fake struct {
	stats  storage.Stats
	queues map[string]*queue
	live   func() // changes it before each sample
}

type queue struct {
	storage.QueueStats
	times storage.QueueTimes
}

func (f *fake) Stats() storage.Stats {
	if f.live != nil {
		f.live()
	}
	st := f.stats
	for _, q := range f.queues {
		st.Ready += q.Ready
		st.Dead += q.Dead
		st.Working += q.Working
		st.TotalItems += q.TotalItems
		st.TotalAcked += q.TotalAcked
		for i, n := range q.times.Wait.Buckets {
			st.Wait.Buckets[i] += uint64(n)
		}
	}
	return st
}

func (f *fake) EachQueue(after string, use func(*storage.QueueStats) bool) {
	for _, name := range slices.Sorted(maps.Keys(f.queues)) {
		f.queues[name].Name = name
		if name > after && !use(&f.queues[name].QueueStats) {
			return
		}
	}
}

func (f *fake) QueueTimes(name []byte) (storage.QueueTimes, bool) {
	if q := f.queues[string(name)]; q != nil {
		return q.times, true
	}
	return storage.QueueTimes{}, false
}

// TakeLongest reports an hour for every maximum, so that quantiles depend only on the buckets.
func (f *fake) TakeLongest(queues []string) (commit, wait time.Duration, waits []time.Duration) {
	return time.Hour, time.Hour, slices.Repeat([]time.Duration{time.Hour}, len(queues))
}

func (f *fake) queue(name string) *queue {
	if f.queues == nil {
		f.queues = make(map[string]*queue)
	}
	if f.queues[name] == nil {
		f.queues[name] = new(queue)
	}
	return f.queues[name]
}

// open returns a Recorder that the test's end closes.
func open(t testing.TB, path string) *history.Recorder {
	t.Helper()
	r, err := history.Open(path, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := r.Close(); err != nil {
			t.Error(err)
		}
	})
	return r
}

// during runs r on f for as long as it says, and then one sample more.
func during(t *testing.T, r *history.Recorder, f *fake, d time.Duration) {
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() { r.Run(ctx, f); close(done) }()
	time.Sleep(d + time.Second)
	cancel()
	<-done
}

func near(got, want float64) bool {
	return math.IsNaN(got) && math.IsNaN(want) || math.Abs(got-want) <= 1e-4*math.Abs(want)
}

// TestWeek tells a week in which the workers of a queue are away for an hour, and looks at it from its end.
func TestWeek(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		begin := time.Now()
		f := &fake{}
		mail, idle := f.queue("mail"), f.queue("idle")
		idle.Ready, idle.Working = 3, 1
		f.live = func() {
			at := time.Since(begin)
			away := at > 165*time.Hour && at <= 166*time.Hour
			f.stats.MemoryBytes, f.stats.LogBytes, f.stats.TreeBytes = 5000, 300, 400
			mail.TotalItems, mail.Dead = int64(at/time.Second)*20, 7
			if mail.Working, mail.Age = 8, time.Second; away {
				mail.Working, mail.Age = 0, at-165*time.Hour
			} else {
				taken := mail.TotalItems - mail.TotalAcked
				mail.times.Wait.Buckets[6] += uint32(taken) // 5 to 10 ms
				mail.times.Work.Buckets[11] += uint32(taken)
				mail.times.Work.Sum += float64(taken) * 0.3
				mail.TotalAcked = mail.TotalItems
			}
			mail.Ready = mail.TotalItems - mail.TotalAcked
		}
		r := open(t, t.TempDir()+"/history")
		during(t, r, f, 168*time.Hour)

		nan := math.NaN()
		for _, tt := range []struct {
			over  history.Range
			name  string
			point int
			want  float64
		}{
			{history.Hour, "in", 0, 20}, {history.Hour, "out", 119, 20}, {history.Hour, "ready", 60, 0}, {history.Hour, "dead", 60, 7},
			{history.Hour, "wait_p50_ms", 50, 7.5}, {history.Hour, "wait_p99_ms", 50, 9.95}, {history.Hour, "oldest_ms", 7, 1000},
			// The day's last point is the 10 minutes before now: the incident has the points 126 to 131.
			{history.Day, "out", 125, 20}, {history.Day, "out", 126, 0}, {history.Day, "ready", 126, 20 * 600}, {history.Day, "wait_p99_ms", 127, nan},
			{history.Day, "oldest_ms", 130, 50 * 60e3}, {history.Day, "in", 130, 20}, {history.Day, "ready", 133, 0},
			{history.Week, "in", 0, 20}, {history.Week, "out", 164, 20}, {history.Week, "ready", 165, 20 * 3600}, {history.Week, "out", 167, 20},
		} {
			s := r.Series("mail", tt.over)
			if got := s.Values[tt.name][tt.point]; !near(got, tt.want) {
				t.Errorf("range %d, %s, point %d: got %v, want %v", tt.over, tt.name, tt.point, got, tt.want)
			}
		}
		if s := r.Series("mail", history.Week); !s.From.Equal(begin) || s.Step != time.Hour || len(s.Values["in"]) != 168 {
			t.Errorf("the week begins at %v with %d points of %v, want %v", s.From, len(s.Values["in"]), s.Step, begin)
		}
		all := r.TotalSeries(history.Hour)
		for name, want := range map[string]float64{"in": 20, "ready": 3, "disk_bytes": 700, "memory_bytes": 5000, "commit_p99_ms": nan, "wait_p50_ms": 7.5} {
			if got := all.Values[name][119]; !near(got, want) {
				t.Errorf("%s of all queues: got %v, want %v", name, got, want)
			}
		}
		now := r.Recent("mail")
		if now.In != 20 || now.Out != 20 || now.Work.Round(time.Millisecond) != 300*time.Millisecond || now.Workers != 8 {
			t.Errorf("now: got %+v", now)
		}
		if got := r.Recent("idle").Ready; !slices.Equal(got, slices.Repeat([]int64{3}, 40)) {
			t.Errorf("ready in the last hour: got %v", got)
		}
		if now := r.Total(); now.In != 20 || now.Workers != 9 || now.Ready[39] != 3 {
			t.Errorf("all queues now: got %+v", now)
		}
	})
}

// TestClock changes the clock after 10 steps. What was recorded stays where the clock was then.
func TestClock(t *testing.T) {
	begin := time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)
	for _, tt := range []struct {
		name        string
		jump        time.Duration
		first, last int // known points before the one of now; 0: there is none
	}{
		{"it goes on", 0, 109, 118},
		{"forward", 10 * time.Minute, 89, 98},
		{"a day forward", 24 * time.Hour, 0, 0},
		{"back", -2 * time.Minute, 113, 118},
		{"a day back", -24 * time.Hour, 0, 0},
		{"to 1970", time.Unix(0, 0).Sub(begin), 0, 0},
	} {
		t.Run(tt.name, func(t *testing.T) {
			f := &fake{}
			r := open(t, t.TempDir()+"/history")
			f.queue("jobs").Ready = 1
			for i := range 10 {
				history.Sample(r, f, begin.Add(time.Duration(i)*30*time.Second), 0)
			}
			now := begin.Add(5*time.Minute + tt.jump)
			history.Sample(r, f, now, 0)
			s := r.Series("jobs", history.Hour)
			if got := s.From.Add(119 * s.Step); !got.Equal(now) {
				t.Errorf("the last point is of %v, want %v", got, now)
			}
			for i, v := range s.Values["ready"] {
				if want := i == 119 || tt.first > 0 && i >= tt.first && i <= tt.last; (v == 1) != want {
					t.Errorf("point %d: got %v, want it known: %v", i, v, want)
				}
			}
		})
	}
}

// TestCounters counts what comes and goes between two samples.
func TestCounters(t *testing.T) {
	f := &fake{}
	r := open(t, t.TempDir()+"/history")
	now := time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)
	f.queue("old").TotalItems = 1 << 33
	history.Sample(r, f, now, 0)
	for _, tt := range []struct {
		name   string
		change func()
		queue  string
		in     float64
	}{
		{"before the start", func() {}, "old", 0},
		{"messages come", func() { f.queue("old").TotalItems += 300 }, "old", 10},
		{"a new queue", func() { f.queue("new").TotalItems = 600 }, "new", 20},
		{"it is forgotten", func() { delete(f.queues, "new") }, "new", 0},
		{"it is there again", func() { f.queue("new").TotalItems = 90 }, "new", 3},
		{"it was forgotten meanwhile", func() { f.queue("new").TotalItems = 60 }, "new", 2},
		{"beyond 32 bits", func() { f.queue("old").TotalItems = 3<<32 + 330 }, "old", 1},
		{"an unknown queue", func() {}, "unknown", math.NaN()},
	} {
		now = now.Add(30 * time.Second)
		tt.change()
		history.Sample(r, f, now, 30*time.Second)
		if got := r.Series(tt.queue, history.Hour).Values["in"][119]; !near(got, tt.in) {
			t.Errorf("%s: %v messages a second, want %v", tt.name, got, tt.in)
		}
	}
}

// TestPlaces has more queues than are recorded.
func TestPlaces(t *testing.T) {
	path := t.TempDir() + "/history"
	f := &fake{}
	r := open(t, path)
	for i := range history.QueuesMost {
		f.queue(fmt.Sprintf("many.%04d", i)).Ready = int64(10 + i)
	}
	now := time.Now().Add(-60 * time.Hour)
	history.Sample(r, f, now, 0)
	for _, tt := range []struct {
		name, queue string
		change      func(q *queue)
		recorded    bool
		gone        string
	}{
		{"as quiet as the quietest", "a", func(q *queue) { q.Ready = 20 }, false, ""},
		{"many messages", "b", func(q *queue) { q.Dead = 21 }, true, "many.0000"},
		{"much traffic", "\xff", func(q *queue) { q.TotalItems, q.TotalAcked = 100, 100 }, true, "many.0001"},
		{"the quiet one is busier by now", "a", func(q *queue) { q.Ready = 5000 }, true, "many.0002"},
	} {
		tt.change(f.queue(tt.queue))
		history.Sample(r, f, now, 10*time.Second)
		if got := r.Recent(tt.queue).Ready != nil; got != tt.recorded {
			t.Errorf("%s: recorded: %v, want %v", tt.name, got, tt.recorded)
		}
		if tt.gone != "" && r.Recent(tt.gone).Ready != nil {
			t.Errorf("%s: %s is still recorded", tt.name, tt.gone)
		}
	}
	for range 60 { // many.0003 does nothing any more
		f.queue("many.0003").Ready = 0
		f.queue("c").Ready = 20
		now = now.Add(time.Hour)
		history.Sample(r, f, now, time.Hour)
	}
	if r.Recent("c").Ready == nil || r.Recent("many.0003").Ready != nil {
		t.Error("a queue that is quiet for days keeps its place")
	}
	f.queue("many.0000").TotalItems = 2
	history.Sample(r, f, now.Add(10*time.Second), 10*time.Second)
	if got := r.Recent("many.0000"); !near(got.In, 0.2) || got.Ready != nil {
		t.Errorf("a queue without a place: got %+v, want 0.2 messages a second", got)
	}
	if err := r.Close(); err != nil {
		t.Fatal(err)
	}
	if info, err := os.Stat(path); err != nil || info.Size() > 20<<20 {
		t.Errorf("the file has %d bytes: %v", info.Size(), err)
	}
	r = open(t, path)
	for name, want := range map[string]bool{"b": true, "\xff": true, "a": true, "many.0999": true, "many.0000": false, "many.0001": false} {
		if got := r.Recent(name).Ready != nil; got != want {
			t.Errorf("after a restart %s is known: %v, want %v", name, got, want)
		}
	}
}

func TestMarks(t *testing.T) {
	path := t.TempDir() + "/history"
	r := open(t, path)
	for _, tt := range []struct {
		text string
		ok   bool
	}{{"", false}, {"shop 2026.51.2", true}, {strings.Repeat("é", 200), true}, {strings.Repeat("x", 201), false}, {strings.Repeat("\x00", 200), true}} {
		m, err := r.Mark(tt.text, strings.Repeat("\x01", 1000))
		if (err == nil) != tt.ok || tt.ok && m.Text != tt.text {
			t.Errorf("%.20q: got %.20q, %v", tt.text, m.Text, err)
		}
	}
	for range 250 {
		if _, err := r.Mark("again", "deploy"); err != nil {
			t.Fatal(err)
		}
	}
	last, err := r.Mark("last", "deploy")
	if err != nil {
		t.Fatal(err)
	}
	want := r.Marks()
	if err := r.Close(); err != nil {
		t.Fatal(err)
	}
	got := open(t, path).Marks()
	same := func(a, b history.Mark) bool { return a.At.Equal(b.At) && a.Text == b.Text && a.By == b.By }
	if len(got) != 200 || !same(got[0], last) || !slices.EqualFunc(got, want, same) {
		t.Errorf("after a restart: %d marks, the last is %+v, want 200 and %+v", len(got), got[0], last)
	}
}
