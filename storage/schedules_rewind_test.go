package storage_test

import (
	"testing"
	"testing/synctest"
	"time"

	"qserver/storage"
)

func TestScheduleResumesAfterClockWasAhead(t *testing.T) {
	for line, next := range map[string]string{
		"every 5s":    "00:00:05",
		"* * * * *":   "00:01:00",
		"0 * * * *":   "01:00:00",
		"0 1,9 * * *": "09:00:00", // a single run is not repeated
	} {
		t.Run(line, func(t *testing.T) {
			dir := t.TempDir()
			synctest.Test(t, func(t *testing.T) {
				time.Sleep(2 * time.Hour)
				setSchedule(t, open(t, dir, storage.Options{}), storage.Schedule{Line: line})
			})
			synctest.Test(t, func(t *testing.T) { // begins at midnight again
				s := open(t, dir, storage.Options{})
				synctest.Wait()
				wantNext(t, s, next)
			})
		})
	}
}
