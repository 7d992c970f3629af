//go:build e2e

package system

import (
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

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

// A worker sends its ack and its next get together, times out, and hangs up before the server has read either.
func TestHangUpOnFrozenServerUsesNoAttempt(t *testing.T) {
	t.Parallel()
	s := harness.StartNode(t)
	s.MustRun(t, "set", "q", "max_deliveries=1")
	c := harness.MustDial(t, s.Addr)
	for _, body := range []string{"a", "b"} {
		c.Do("set q 0 0 1\r\n"+body+"\r\n", "STORED")
	}
	c.WantTaken("q/lease=600", "a")

	s.Suspend()
	fmt.Fprint(c, "delete q\r\nget q/t=0/lease=1\r\n")
	c.Close()
	time.Sleep(500 * time.Millisecond) // the length of the stall
	s.Resume()

	harness.Eventually(t, "the get runs", func() bool {
		return strings.Contains(s.Talk(t, "stats\r\nquit\r\n"), "STAT cmd_get 2\r\n")
	})
	harness.Eventually(t, "the lease expires", func() bool { return s.State(t, "q").Reserved == 0 })
	if state := s.State(t, "q"); state.Ready != 1 {
		t.Errorf("got %+v, want one ready job", state)
	}
}

func TestHangUpOnFrozenServerUsesNoAttemptOverHTTP(t *testing.T) {
	t.Parallel()
	s := harness.StartNode(t)
	s.MustRun(t, "set", "q", "max_deliveries=1")
	c := harness.MustDial(t, s.Addr)
	for _, body := range []string{"a", "b"} {
		c.Do("set q 0 0 1\r\n"+body+"\r\n", "STORED")
	}
	c.WantTaken("q/lease=600", "a")

	const body = `{"lease": "1s"}`
	worker := harness.MustDial(t, s.HTTP)
	s.Suspend()
	fmt.Fprintf(worker, "POST /api/v1/queues/q/take HTTP/1.1\r\nHost: %s\r\nContent-Length: %d\r\n\r\n%s", s.HTTP, len(body), body)
	if err := worker.Conn.(*net.TCPConn).CloseWrite(); err != nil {
		t.Fatal(err)
	}
	time.Sleep(500 * time.Millisecond) // the length of the stall
	s.Resume()

	// To the server, that looks like a hang-up. The response shows that the request has run.
	if status, err := worker.R.ReadString('\n'); !strings.Contains(status, " 200 ") {
		t.Fatalf("got %q (%v), want status 200", status, err)
	}

	harness.Eventually(t, "the lease expires", func() bool { return s.State(t, "q").Reserved == 1 })
	if state := s.State(t, "q"); state.Ready != 1 {
		t.Errorf("got %+v, want one ready job", state)
	}
}
