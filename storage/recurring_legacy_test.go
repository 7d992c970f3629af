package storage

import (
	"testing"
	"testing/synctest"

	"qserver/storage/queue"
)

func TestStoredScheduleKeepsItsDayRule(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // starts on Saturday, 1 January 2000
		const line = "1 0 1-7 * */7"
		dir := t.TempDir()
		must := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		s, err := Open(dir, Options{})
		must(err)
		defer func() { s.Close() }()
		afterRestart := func(legacy bool, want string) {
			t.Helper()
			must(s.Close())
			s, err = Open(dir, Options{})
			must(err)
			v := s.RecurringJobs()[0]
			spec, err := v.Spec()
			must(err)
			_, planned, err := planRun(s.recurring("job"), v.Next)
			must(err)
			got := v.Next.UTC().Format("Jan 2, ") + timeFromUnixMilli(planned).UTC().Format("Jan 2")
			if v.Line != line || v.LegacyDays != legacy || got != want || unixMilliOrZero(spec.Next(v.Next)) != planned {
				t.Errorf("%+v runs on %s; want %s, legacy %v", v, got, want, legacy)
			}
		}

		must(s.changeRecurringJob("job", func(*queue.RecurringJob) (*queue.RecurringJob, error) { // the record that release d43d003 writes
			return &queue.RecurringJob{Name: "job", Queue: "q", Line: line, Paused: true}, nil
		}))
		must(s.PauseRecurringJob("job", false))
		afterRestart(true, "Jan 1, Jan 2")

		must(s.SetRecurringJob(RecurringJob{Name: "job", Queue: "q", Line: line}))
		afterRestart(false, "Jan 2, Feb 6")
	})
}
