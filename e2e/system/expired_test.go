//go:build e2e

package system

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

// BenchmarkTargetGetBehindExpired reads from a queue just after its first 500,000 messages have expired.
func BenchmarkTargetGetBehindExpired(b *testing.B) { repeat(b, getBehindExpired) }

func getBehindExpired(t testing.TB) {
	s := harness.StartProgram(t, harness.Binary(t), "-sync", "never")
	c, expiry := harness.MustDial(t, s.Addr), time.Now().Unix()+30
	c.Do(strings.Repeat(fmt.Sprintf("set q 0 %d 100 noreply\r\n%0100d\r\n", expiry, 0), 500_000)+"set q 0 0 4\r\nlive\r\n", "STORED")
	if time.Now().Unix() >= expiry {
		t.Fatal("the messages expired before all were enqueued")
	}
	time.Sleep(time.Until(time.Unix(expiry, 1e7)))
	delivered := 0
	get := func(wait time.Duration) {
		if body, ok := c.Take(fmt.Sprint("q/t=", wait.Milliseconds())); body == "live" {
			delivered++
		} else if ok {
			t.Fatal("an expired message was delivered")
		}
	}
	take := func(wait time.Duration) {
		delivered += len(s.API(t, "POST queues/q/take", map[string]any{"wait": wait.String()})["messages"].([]any))
	}
	for _, wait := range []time.Duration{0, 100 * time.Millisecond} {
		for name, read := range map[string]func(time.Duration){"get": get, "HTTP take": take} {
			start := time.Now()
			read(wait)
			took, what := time.Since(start), fmt.Sprint(name, " with a wait of ", wait)
			t.Log(what, "took", took)
			testmode.Target(t, what, took, wait+100*time.Millisecond)
		}
	}
	if delivered == 0 {
		get(50 * time.Second)
		t.Log("the live message arrived after", time.Since(time.Unix(expiry, 0)))
	}
	if delivered != 1 {
		t.Errorf("%d deliveries, want only the live message", delivered)
	}
}
