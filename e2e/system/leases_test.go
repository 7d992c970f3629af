//go:build e2e

package system

import (
	"fmt"
	"testing"

	"qserver/internal/testsupport/harness"
)

func TestLeasesSurviveRestart(t *testing.T) {
	t.Parallel()
	s := harness.StartNode(t)
	c := harness.MustDial(t, s.Addr)
	for _, body := range []string{"a", "b"} {
		c.Do("set q 0 0 1\r\n"+body+"\r\n", "STORED")
	}
	c.WantTaken("q/lease=600/n=job-a", "a")
	taken := s.API(t, "POST queues/q/take", map[string]any{"count": 1, "lease": "10m"})
	ack := fmt.Sprintf("delete q/id=%.0f\r\n", taken["messages"].([]any)[0].(map[string]any)["receipt"])
	c.Close()
	for _, stop := range []func(){s.Stop, s.Kill} {
		stop()
		s.Start()
	}
	c = harness.MustDial(t, s.Addr)
	c.Do("get q\r\n", "END")
	c.Do("delete q/n=job-a\r\n", "DELETED")
	c.Do(ack, "DELETED")
	c.Do(ack, "NOT_FOUND")
}
