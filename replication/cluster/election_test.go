package cluster

import (
	"testing"
	"time"
)

func TestElectionTimeout(t *testing.T) {
	for _, tt := range []struct {
		timeout   time.Duration
		elections int
		want      time.Duration
	}{
		{300 * time.Millisecond, 1, 300 * time.Millisecond}, {300 * time.Millisecond, 100, 9600 * time.Millisecond},
		{time.Second, 3, 4 * time.Second}, {time.Second, 100, 10 * time.Second}, {time.Minute, 100, time.Minute},
	} {
		if got := electionTimeout(tt.timeout, tt.elections); got != tt.want {
			t.Errorf("%v after %d elections: got %v, want %v", tt.timeout, tt.elections, got, tt.want)
		}
	}
}
