//go:build e2e

package system

import (
	"fmt"
	"testing"
	"time"

	"qserver/e2e/support/harness"
)

// The store of this server is two hours ahead of time.Now, like that of a leader whose own clock is behind the majority.
func TestTimesFollowTheStoreClock(t *testing.T) {
	t.Parallel()
	s := harness.NewNode(t, harness.DataDir(t), harness.FreeAddress(t))
	s.Program = []string{harness.BinaryTwoHoursAhead(t)}
	s.Start()
	now := time.Now().Add(2 * time.Hour)
	wantAbout := func(what string, ms any, want int64) {
		t.Helper()
		got, _ := ms.(float64)
		if off := time.Duration(int64(got)-want) * time.Millisecond; off.Abs() > 30*time.Minute {
			t.Errorf("%s is off by %v", what, off)
		}
	}
	first := func(list any) map[string]any { return list.([]any)[0].(map[string]any) }

	c := harness.MustDial(t, s.Addr)
	c.Do("set q 0 0 1\r\nx\r\n", "STORED")
	c.WantTaken("q/lease=600", "x")
	c.Do(fmt.Sprintf("touch q %d\r\n", now.Add(time.Hour).Unix()), "TOUCHED")
	holder := first(s.API(t, "GET queues/q/messages?state=reserved", nil)["messages"])["holder"].(map[string]any)
	wantAbout("a lease that was given as a Unix time", holder["lease_ms"], time.Hour.Milliseconds())
	wantAbout("a message's held_ms", holder["held_ms"], 0)
	worker := first(s.API(t, "GET workers", nil)["workers"])
	wantAbout("a worker's held_ms", first(worker["held"])["held_ms"], 0)
	wantAbout("the summary's now_ms", s.API(t, "GET summary", nil)["now_ms"], now.UnixMilli())
	wantAbout("the job classes' since_ms", s.API(t, "GET classes", nil)["since_ms"], now.UnixMilli())
}
