package storage_test

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/faultfs"
	"qserver/storage"
	"qserver/storage/settings"
)

const largeJob = 64 << 10 // bytes, the most that a recurring job takes

// RecurringJobs that were set with small messages can't take more memory later than the server has.
func TestScheduleGrowsWithinMemory(t *testing.T) {
	s := open(t, t.TempDir(), storage.Options{Memory: 1 << 20})
	var err error
	for _, size := range []int{1, largeJob} {
		for i := 0; i < 100 && err == nil; i++ {
			err = s.SetRecurringJob(storage.RecurringJob{Name: fmt.Sprint("job", i), Queue: "q", Line: "@yearly", Body: make([]byte, size)})
		}
	}
	if !errors.Is(err, storage.ErrNoMemory) {
		t.Errorf("100 messages of 64 KiB in 1 MiB of memory: %v", err)
	}
	if err := s.SetRecurringJob(storage.RecurringJob{Name: "job0", Queue: "q", Line: "@daily"}); err != nil {
		t.Errorf("a schedule gets a smaller message: %v", err)
	}
}

// Many large jobs that are due at once are written in several steps: others wait for one of them at most.
func TestSchedulesWriteInSteps(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir, fs := filepath.Join(t.TempDir(), "data"), faultfs.New()
		s := open(t, dir, storage.Options{FS: rooted{fs, dir}, SegmentBytes: 32 << 20})
		for i := range 100 {
			setSchedule(t, s, storage.RecurringJob{Name: fmt.Sprint("job", i), Line: "* * * * *", Body: make([]byte, largeJob)})
		}
		before := fs.Len()
		time.Sleep(time.Minute)
		synctest.Wait()
		if st, _ := s.Queue(q); st.Items != 100 {
			t.Fatalf("%d messages, want 100", st.Items)
		}
		size, largest := int64(0), int64(0)
		for _, o := range fs.Ops()[before:] {
			switch o.Kind {
			case faultfs.Write:
				size += o.Len
				largest = max(largest, size)
			case faultfs.Sync:
				size = 0
			}
		}
		if largest == 0 || largest > 3<<20 {
			t.Errorf("%d bytes were written before a sync, want about 1 MiB", largest)
		}
	})
}

// A job that comes every second while its queue is paused does not fill the server's log.
func TestScheduleOfPausedQueueIsLoggedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log bytes.Buffer
		s := open(t, t.TempDir(), storage.Options{Log: slog.New(slog.NewTextHandler(&log, nil))})
		pause := func(v *settings.Values) error {
			v.Has, v.Pause = v.Has|settings.HasPause, settings.Pause{Enqueue: true}
			return nil
		}
		if err := s.ChangeSettings(settings.Scope{Name: "q"}, pause); err != nil {
			t.Fatal(err)
		}
		setSchedule(t, s, storage.RecurringJob{Line: "every 1s"})
		time.Sleep(time.Minute + time.Second/2)
		synctest.Wait()
		if n := strings.Count(log.String(), "recurring job skipped"); n != 1 {
			t.Errorf("%d lines in the log, want 1", n)
		}
	})
}
