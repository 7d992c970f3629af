package storage_test

import (
	"bytes"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/storage"
)

func TestScheduleResumesAfterClockWasAhead(t *testing.T) {
	for _, tt := range []struct{ line, next, logged string }{
		{"every 5s", "00:00:05", "recurring job rescheduled"},
		{"* * * * *", "00:01:00", "recurring job rescheduled"},
		{"*/30 * * * *", "00:30:00", "recurring job rescheduled"},
		{"0 * * * *", "03:00:00", "recurring job waits"},
		{"0 1,9 * * *", "09:00:00", "recurring job waits"},
	} {
		t.Run(tt.line, func(t *testing.T) {
			dir := t.TempDir()
			synctest.Test(t, func(t *testing.T) {
				time.Sleep(2 * time.Hour)
				setSchedule(t, open(t, dir, storage.Options{}), storage.RecurringJob{Line: tt.line})
			})
			var log bytes.Buffer
			synctest.Test(t, func(t *testing.T) { // begins at midnight again
				s := open(t, dir, storage.Options{Log: slog.New(slog.NewTextHandler(&log, nil))})
				synctest.Wait()
				wantNext(t, s, tt.next)
			})
			if text := log.String(); !strings.Contains(text, tt.logged) || !strings.Contains(text, "schedule=report") {
				t.Errorf("the log lacks %q with the job's name:\n%s", tt.logged, text)
			}
		})
	}
}

// A server starts once with its clock three months behind, and then with the right time.
func TestScheduleIsNotRepeatedAfterClockWasBehind(t *testing.T) {
	today := time.Date(2000, time.April, 2, 12, 10, 0, 0, time.UTC)
	for _, line := range []string{"@hourly", "@daily", "@monthly", "every 24h", "0,1 0 * * *", "* * 1 * *", "* * * 1 *", "* * * * 6"} {
		t.Run(line, func(t *testing.T) {
			dir := t.TempDir()
			synctest.Test(t, func(t *testing.T) {
				time.Sleep(time.Until(today))
				setSchedule(t, open(t, dir, storage.Options{}), storage.RecurringJob{Line: line})
			})
			synctest.Test(t, func(t *testing.T) {
				open(t, dir, storage.Options{})
				synctest.Wait()
			})
			synctest.Test(t, func(t *testing.T) {
				time.Sleep(time.Until(today))
				s := open(t, dir, storage.Options{})
				synctest.Wait()
				wantRuns(t, s)
			})
		})
	}
}
