//go:build e2e

package clients

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
)

// testActiveJobRefusedRetry uses the previous release, on which a retry is a new message.
func testActiveJobRefusedRetry(t *testing.T, _ string, r rails) {
	program := harness.ReleaseBinary(t, harness.PreviousRelease())
	for _, tt := range []struct {
		name, request string
		body          map[string]any
		swallow       bool
	}{
		{"full", "PATCH queues/default/settings", map[string]any{"max_items": 1}, true},
		{"paused", "POST queues/default/pause", map[string]any{"what": "enqueue"}, true},
		{"full, and ActiveJob raises", "PATCH queues/default/settings", map[string]any{"max_items": 1}, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := harness.StartProgram(t, program)
			r.enqueue(t, s.Addr, "retried", "job")
			id := s.First(t, "default", "ready")
			s.API(t, tt.request, tt.body)
			w := startWorker(t, s, filepath.Join(t.TempDir(), "log"), r.worker("--backoff=3600", "default"), fmt.Sprint("SWALLOW=", tt.swallow))
			w.wantLines(t, "job")
			w.stop(t)
			if got := s.State(t, "default"); got.Delayed != 1 || s.First(t, "default", "delayed") != id {
				t.Errorf("got %+v, want message %v released with a delay", got, id)
			}
		})
	}
}

func testActiveJobOtherError(t *testing.T, program string, r rails) {
	s := harness.StartProgram(t, program)
	r.enqueue(t, s.Addr, "class", "TwoErrorsJob", "job")
	w := r.work(t, s, "default")
	waitCounts(t, s, "default", counts{})
	if s.State(t, "default").Dead != 0 {
		t.Fatal("the job is dead although it has attempts left")
	}
	w.wantLines(t, "job", "job", "job")
}

func testActiveJobUnfinished(t *testing.T, program string, r rails) {
	s := harness.StartProgram(t, program)
	change(t, s, "/api/v1/queues/default/settings", `{"max_deliveries": 1}`)
	r.enqueue(t, s.Addr, "class", "LazyJob", "job")
	w := r.work(t, s, "default")
	waitCounts(t, s, "default", counts{})
	w.stop(t)
	if got := errorOfDead(t, s, "default"); !strings.Contains(got, "unfinished work") {
		t.Errorf("got the error %q, want it to name the unfinished work", got)
	}
}
