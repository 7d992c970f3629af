package attempts

import (
	"fmt"
	"math"
	"testing"
	"time"
)

func TestShortLivedQueuesGiveUpTheirRows(t *testing.T) {
	for _, every := range []time.Duration{10 * time.Second, 144 * time.Minute} {
		t.Run(fmt.Sprint("a new queue every ", every), func(t *testing.T) {
			withRecorder(t, func(f *fixture) {
				const queues = maxQueues + 100
				for i := range queues {
					f.runClasses("live", "Job", 20)
					time.Sleep(every)
					f.runClasses(fmt.Sprint("import.", i), "Import", 1)
				}
				f.wantRows("live", 20, 0)
				f.Classes.Each(func(s Stats) {
					if s.Queue == "live" && s.Succeeded != queues {
						f.Errorf("class %q has %d successes, want %d", s.Class, s.Succeeded, queues)
					}
				})

				for range manyFailures {
					f.run("live", "New", 0, true)
				}
				time.Sleep(time.Minute)
				if got := f.Classes.Failing(); len(got) != 1 {
					f.Errorf("after %d failures of a new class, the failing ones are %+v, want that one", manyFailures, got)
				}
			})
		})
	}
}

func TestObsoleteRowsGoFirst(t *testing.T) {
	withRecorder(t, func(f *fixture) {
		f.runClasses("gone", "", 100)
		time.Sleep(obsoleteAfter * time.Millisecond)

		f.runClasses("large", "", maxRows-50)
		f.runClasses("small", "", 50)
		f.wantRows("gone", 0, 0)
		f.wantRows("large", maxRows-50, 0)
		f.wantRows("small", 50, 0)
	})
}

func TestIdleQueueKeepsItsRowsBesideANoisyOne(t *testing.T) {
	withRecorder(t, func(f *fixture) {
		f.runClasses("nightly", "", 30)
		time.Sleep(20 * time.Hour)

		f.runClasses("noisy", "Sync order #", 2*maxRows)
		f.runClasses("new", "", 30)
		f.wantRows("nightly", 30, 0)
		f.wantRows("new", 30, 0)
	})
}

func TestAlertOutlastsShortLivedQueues(t *testing.T) {
	withRecorder(t, func(f *fixture) {
		for range fewFailures {
			time.Sleep(24 * time.Hour)
			f.run("nightly", "Report", 0, true)
		}

		for i := range maxQueues {
			time.Sleep(time.Minute)
			f.runClasses(fmt.Sprint("import.", i), "Import", 1)
		}
		if got := f.Classes.Failing(); len(got) != 1 {
			f.Errorf("after %d further queues, the failing classes are %+v, want Report", maxQueues, got)
		}
	})
}

func TestRunTimesOfBillionsOfJobs(t *testing.T) {
	withRecorder(t, func(f *fixture) {
		f.run("q", "A", 0, false)
		f.run("q", "A", time.Minute, false)
		for _, r := range f.Classes.rows {
			r.total.run.Buckets[0] = math.MaxUint32
		}

		f.run("q", "A", 0, false)
		if got := f.Classes.List()[0].RunP95MS; got > 1 {
			f.Errorf("p95 of 2^32 instant jobs and a slow one is %v ms, want less than 1", got)
		}
	})
}

func TestWaitOfMonths(t *testing.T) {
	withRecorder(t, func(f *fixture) {
		for _, wait := range []time.Duration{time.Hour + time.Millisecond, 49 * 24 * time.Hour, 400 * 24 * time.Hour} {
			var e Ended
			f.End(new(NewNote(wait)), &e, false)
			if e.Wait != wait {
				f.Errorf("a wait of %v is recorded as %v", wait, e.Wait)
			}
		}
	})
}
