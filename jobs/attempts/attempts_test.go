package attempts

import (
	"fmt"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"qserver/internal/apitypes"
	"qserver/jobs/jobinfo"
)

type fixture struct {
	*testing.T
	Recorder
	last Ended
}

func (f *fixture) Add(e *Ended) { f.last = *e }

func withRecorder(t *testing.T, test func(f *fixture)) {
	synctest.Test(t, func(t *testing.T) { test(&fixture{T: t, Classes: NewClasses()}) })
}

func (f *fixture) run(queue, class string, took time.Duration, failed bool) {
	n, e := NewNote(time.Second), Ended{Time: time.Now().UnixMilli(), Queue: queue, Run: took, Outcome: apitypes.OutcomeSucceeded}
	if failed {
		e.Outcome = apitypes.OutcomeFailed
	}
	f.Classes.Assign(&n, []byte(class))
	f.End(&n, &e, failed)
}

// runClasses runs one job of each of n classes.
func (f *fixture) runClasses(queue, prefix string, n int) {
	for i := range n {
		f.run(queue, fmt.Sprint(prefix, i), 0, false)
	}
}

func (f *fixture) wantRows(queue string, named, inOther int64) {
	f.Helper()
	var got [2]int64
	f.Classes.Each(func(s Stats) {
		if s.Queue == queue && s.Other {
			got[1] = s.Count()
		} else if s.Queue == queue {
			got[0]++
		}
	})
	if want := [2]int64{named, inOther}; got != want {
		f.Errorf("the named rows and other attempts of %s are %v, want %v", queue, got, want)
	}
}

func TestQueuesShareTheRows(t *testing.T) {
	withRecorder(t, func(f *fixture) {
		f.run("plain", "", 0, false)
		f.wantRows("plain", 0, 0)
		f.runClasses("noisy", "old", maxRows+50)
		f.wantRows("noisy", maxRows, 50)
		f.runClasses("small", "", 30)
		f.wantRows("small", 30, 0)

		f.runClasses("noisy", "old", maxRows)
		time.Sleep(10 * 24 * time.Hour)
		f.runClasses("small", "", 30)
		f.runClasses("noisy", "new", maxRows)
		f.runClasses("noisy", "new", maxRows)
		f.wantRows("noisy", maxRows-30, 50+30+maxRows+30)
		f.wantRows("small", 30, 0)
		if f.Classes.Series("noisy", "new0") == nil || f.Classes.Series("noisy", "old700") != nil {
			f.Error("the new classes have not replaced the idle ones")
		}
	})
}

// Each name that ever has a row becomes several series in Prometheus.
func TestNamesOfSingleJobsDoNotChurnTheRows(t *testing.T) {
	for _, attemptsPerJob := range []int{1, 3} {
		withRecorder(t, func(f *fixture) {
			for range 5 {
				f.run("q", "Nightly", 0, false)
			}
			listed := map[string]bool{}
			for round := range 12 {
				for range attemptsPerJob {
					f.runClasses("q", fmt.Sprintf("Sync order #%d-", round), 1000)
					f.run("q", "Late", 0, false)
				}
				f.Classes.Each(func(s Stats) { listed[s.Class] = true })
				time.Sleep(time.Hour)
			}
			if len(listed) > maxRows+2 { // Late, and the row of the other classes
				f.Errorf("%d attempts per job: %d names were listed", attemptsPerJob, len(listed))
			}
			for _, class := range []string{"Nightly", "Late"} {
				if f.Classes.Series("q", class) == nil {
					f.Errorf("%d attempts per job: %s has no row", attemptsPerJob, class)
				}
			}
		})
	}
}

func TestRunTimeIsThatOfSuccesses(t *testing.T) {
	withRecorder(t, func(f *fixture) {
		f.run("q", "A", 250*time.Millisecond, false)
		for range 50 {
			f.run("q", "A", time.Millisecond, true)
		}
		f.Classes.Mark(apitypes.Mark{})
		f.run("q", "A", 250*time.Millisecond, false)

		c := f.Classes.List()[0]
		means := [...]float64{c.RunMeanMS, c.Before.RunMeanMS, c.After.RunMeanMS, f.Classes.Series("q", "A")[0].RunMeanMS}
		if means != [...]float64{250, 250, 250, 250} || c.RunP95MS != c.After.RunP95MS {
			f.Errorf("the means are %v, and p95 is %v", means, c.RunP95MS)
		}
		f.Classes.Each(func(s Stats) {
			if s.RunSeconds != 0.55 {
				f.Errorf("the metric has %v s, want the time of all attempts", s.RunSeconds)
			}
		})
	})
}

func TestSkippedJobsAreCountedApart(t *testing.T) {
	withRecorder(t, func(f *fixture) {
		skip := func(reason string) {
			n := NewNote(time.Hour)
			f.Classes.Assign(&n, []byte("A"))
			f.End(&n, &Ended{Time: time.Now().UnixMilli(), Queue: "q", Outcome: apitypes.OutcomeSkipped, Error: []byte(reason)}, false)
		}
		skip("")
		skip("expired")
		skip(ackedEarly)
		want := apitypes.ClassFigures{Skipped: 2}
		if got := f.Classes.List(); len(got) != 1 || got[0].ClassFigures != want {
			f.Errorf("two skips and an early ack give %+v, want one row with %+v", got, want)
		}

		for range manyFailures {
			f.run("q", "A", 0, true)
			skip("")
		}
		time.Sleep(time.Minute)
		if got := f.Classes.Failing(); len(got) != 1 {
			f.Errorf("with skips between its failures, the failing classes are %+v, want A", got)
		}
	})
}

func TestIdleQueuesGiveWay(t *testing.T) {
	withRecorder(t, func(f *fixture) {
		for i := range maxQueues {
			f.runClasses(fmt.Sprint(i), "", 1)
		}
		f.runClasses("late", "", 1)
		f.wantRows("late", 0, 0)
		time.Sleep(time.Hour)
		f.runClasses("late", "", 1)
		f.wantRows("late", 1, 0)
	})
}

func TestBeforeAndAfter(t *testing.T) {
	withRecorder(t, func(f *fixture) {
		for i, step := range []struct {
			run, lasts time.Duration // of the period before a mark; run is in ms, or 0 for no job
			want       float64
		}{{0, time.Hour, 0}, {10, time.Second, 10}, {150, time.Minute, 10}, {20, time.Hour, 20}, {0, time.Hour, 20}} {
			if step.run > 0 {
				f.run("q", "A", step.run*time.Millisecond, false)
			}
			time.Sleep(step.lasts)
			f.Classes.Mark(apitypes.Mark{Text: fmt.Sprint(i)})
			for _, c := range f.Classes.List() {
				if c.Before.RunMeanMS != step.want || c.After.Succeeded != 0 {
					f.Errorf("mark %d: %+v before and %+v after, want %v ms before", i, c.Before, c.After, step.want)
				}
			}
		}
		f.run("q", "A", time.Second, true)
		c := f.Classes.List()[0]
		if c.Succeeded != 3 || c.Failed != 1 || c.WaitMeanMS != 1000 {
			f.Errorf("class A has %+v, want 3 successes, 1 failure and a mean wait of 1000 ms", c)
		}
		if mark := f.Classes.LastMark().Text; c.After.Failed != 1 || mark != "4" {
			f.Errorf("class A has %d failures after mark %s, want 1 after mark 4", c.After.Failed, mark)
		}
		if f.Classes.Restart(); f.Classes.LastMark() != nil {
			f.Error("a new leader compares with a deploy from before its figures")
		}
	})
}

func TestSeriesShowsADeploy(t *testing.T) {
	withRecorder(t, func(f *fixture) {
		jobs := int64(0)
		work := func(period, took time.Duration) {
			for range period / (7 * time.Second) {
				time.Sleep(7 * time.Second)
				f.run("q", "A", took, false)
				jobs++
			}
		}
		work(20*time.Hour, 10*time.Millisecond)
		mark := time.Now().UnixMilli()
		f.Classes.Mark(apitypes.Mark{})
		for _, period := range []time.Duration{2 * time.Minute, 24 * time.Hour} {
			work(period, 150*time.Millisecond)
			points, sum := map[bool]int{}, int64(0)
			for _, p := range f.Classes.Series("q", "A") {
				after := p.AtMS > mark
				if points[after]++; p.RunMeanMS != map[bool]float64{false: 10, true: 150}[after] {
					f.Errorf("after %v: %+v, with a mark at %d", period, p, mark)
				}
				sum += p.Succeeded
			}
			if points[false] < 3 || points[true] < 8 || sum != jobs {
				f.Errorf("after %v: %d points before the mark and %d after it have %d of %d jobs", period, points[false], points[true], sum, jobs)
			}
		}
	})
}

func TestKeepsFailing(t *testing.T) {
	const day = 24 * time.Hour
	for name, tt := range map[string]struct {
		failures     int
		every, quiet time.Duration
		want         bool
	}{
		"frequent":      {60, time.Second, 0, true},
		"just begun":    {60, 0, time.Second, false},
		"all at once":   {60, 0, time.Minute, true},
		"long ago":      {60, time.Second, 2 * time.Hour, false},
		"a few retries": {3, time.Second, 20 * time.Minute, false},
		"daily":         {3, day, day, true},
		"daily, ended":  {3, day, 3 * day, false},
	} {
		withRecorder(t, func(f *fixture) {
			since := time.Now().Add(tt.every).UnixMilli()
			for range tt.failures {
				time.Sleep(tt.every)
				f.run("q", "Charge", 0, true)
				f.runClasses("q", "good", 10)
			}
			time.Sleep(tt.quiet)
			got := f.Classes.Failing()
			if (got != nil) != tt.want {
				f.Errorf("%s: the failing classes are %+v, want any: %v", name, got, tt.want)
			}
			if tt.want && (len(got) != 1 || got[0].Class != "Charge" || got[0].FailingSince != since) {
				f.Errorf("%s: the failing classes are %+v, want only Charge since %v", name, got, since)
			}
			if f.run("q", "Charge", 0, false); f.Classes.Failing() != nil {
				f.Errorf("%s: still failing after a success", name)
			}
		})
	}
}

func TestDeliveryAllocatesNothing(t *testing.T) {
	f := &fixture{T: t, Classes: NewClasses()}
	f.Log = f
	f.runClasses("q", "A", maxRows)
	for _, class := range []string{"", "A0", "beyond the limit"} {
		if n := testing.AllocsPerRun(100, func() { f.run("q", class, 0, false) }); n != 0 {
			t.Errorf("class %q: %v allocations", class, n)
		}
	}
}

func heapBytes() int {
	var m runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&m)
	return int(m.HeapAlloc)
}

func TestMemoryOfFigures(t *testing.T) {
	withRecorder(t, func(f *fixture) {
		notes := make([]Note, 5000)
		base := heapBytes()
		for i := range 5 * maxQueues {
			f.run(fmt.Sprintf("%250d", i%(maxQueues+10)), fmt.Sprintf("%300d", i), 0, false)
		}
		for i := range notes {
			f.Classes.Assign(&notes[i], fmt.Appendf(nil, "%-300d", i))
		}
		if took := heapBytes() - base; took > 4<<20 {
			f.Errorf("the figures take %d KiB", took>>10)
		}
		for i := range notes {
			f.Discard(&notes[i])
		}
		if got, want := f.Classes.names.usedBytes, maxRows*(nameCost+300); got != want {
			f.Errorf("%d bytes of names are in use, want the %d of the rows", got, want)
		}
	})
}

func TestMemoryOfBodies(t *testing.T) {
	f := &fixture{T: t, Classes: NewClasses()}
	if f.Keep(new(Note), []byte("job")); f.bodyBytes != 0 {
		t.Error("a body is kept without a log")
	}
	f.Log = f
	notes := make([]Note, 30_000)
	base := heapBytes()
	for _, tt := range []struct{ n, size int }{{len(notes), 0}, {5000, 1025}, {200, 32<<10 + 1}, {100, 200 << 10}} {
		clear(notes)
		for i := range tt.n {
			f.Keep(&notes[i], make([]byte, tt.size))
		}
		if took := heapBytes() - base; took > 5<<20 {
			t.Errorf("bodies of %d bytes take %d KiB", tt.size, took>>10)
		}
		for i := range tt.n {
			if f.End(&notes[i], &Ended{}, false); i == 0 && (f.last.NoBody || len(f.last.Body) != min(tt.size, jobinfo.MaxInput)) {
				t.Errorf("the first entry has %d of %d bytes", len(f.last.Body), tt.size)
			}
		}
		if !f.last.NoBody || f.bodyBytes != 0 {
			t.Errorf("size %d: the last entry has NoBody=%v, and %d bytes remain", tt.size, f.last.NoBody, f.bodyBytes)
		}
	}
}

func TestLargeBodiesLeaveRoomForSmallOnes(t *testing.T) {
	f := &fixture{T: t, Classes: NewClasses()}
	f.Log = f
	for range 1000 {
		f.Keep(new(Note), make([]byte, largeBody+1))
	}
	var small Note
	f.Keep(&small, make([]byte, largeBody))
	if f.End(&small, &Ended{}, false); f.last.NoBody {
		t.Error("the small body was not kept")
	}
}
