package ulog_test

import (
	"errors"
	"syscall"
	"testing"

	"qserver/e2e/support/faultfs"
	"qserver/storage/ulog"
)

// A Raft log is read from its first file, so a file that outlasts its successor makes the log look corrupt.
func TestFailedReleaseLeavesNoGap(t *testing.T) {
	for step, reached := 0, true; reached; step++ {
		fs := faultfs.New()
		options := ulog.Options{FS: fs, SegmentBytes: 12 << 10, AnyStart: true}
		log, _, _ := open(t, "log", ulog.Position{}, ulog.Place{}, options)
		a := &appender{t: t, log: log}
		for range 5 {
			a.add(1, 5000, true)
		}
		failing := fs.Len() + step
		fs.Inject(faultfs.Nth(failing, syscall.ENOSPC))
		for _, s := range log.Segments() {
			if err := log.Release(ulog.Place{Segment: s.Sequence}); err != nil && !errors.Is(err, syscall.ENOSPC) {
				t.Fatal(err)
			}
		}
		reached = fs.Len() > failing
		fs.Inject(nil)
		options.FS = fs.Clone()
		reopened, _, err := ulog.Open("log", ulog.Position{}, ulog.Place{}, options, func(*ulog.Record) error { return nil })
		if err != nil {
			t.Errorf("after a failure of step %d: %v", step, err)
			continue
		}
		reopened.Close()
	}
}
