package histogram

import (
	"testing"
	"time"
)

func TestSharedSumExceedsADuration(t *testing.T) {
	var s Shared
	for range 4 {
		s.Add(time.Second, 1<<32)
	}
	if got, want := s.Counts().Sum, float64(1<<34); got != want {
		t.Errorf("2^34 times a second sums to %v s, want %v", got, want)
	}
}
