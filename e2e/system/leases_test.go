//go:build e2e

package system

import (
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"qserver/e2e/support/harness"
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

	worker := harness.MustDial(t, s.HTTP)
	s.Suspend()
	sendTake(worker, "q", `{"lease": "1s"}`)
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

// The leader runs without a stall, and delivers jobs that the follower can no longer pass on.
func TestHangUpOnFrozenFollowerUsesNoAttempt(t *testing.T) {
	t.Parallel()
	shared := harness.NewCluster(t, 3)
	var nodes []*harness.Process
	for _, address := range shared.Peers {
		// After a stall beyond this timeout, the follower may forget its leader and disconnect its clients.
		nodes = append(nodes, harness.StartNode(t, shared.Flags(address, "-cluster-timeout", "5s")...))
	}
	leader := harness.AwaitLeader(t, nodes...)
	follower := nodes[(slices.Index(nodes, leader)+1)%len(nodes)]

	queues := []string{"new", "forwarded", "waiting", "http"}
	for _, queue := range queues {
		leader.MustRun(t, "set", queue, "max_deliveries=1")
	}

	forwarded := harness.MustDial(t, follower.Addr)
	forwarded.Do("get forwarded\r\n", "END")
	waiting := harness.MustDial(t, follower.Addr)
	fmt.Fprint(waiting, "get waiting/t=60000\r\n")
	overHTTP := harness.MustDial(t, follower.HTTP)
	sendTake(overHTTP, "http", `{"lease": "2s", "wait": "30s"}`)
	harness.Eventually(t, "two workers wait", func() bool {
		return leader.State(t, "waiting").Waiters == 1 && leader.State(t, "http").Waiters == 1
	})

	follower.Suspend()
	producer := harness.MustDial(t, leader.Addr)
	for _, queue := range queues {
		producer.Do("set "+queue+" 0 0 1\r\nx\r\n", "STORED")
	}

	// These two close only their sending sides, which looks like a hang-up. Their replies show that the gets have run.
	halfClosed := map[string]*harness.Conn{"new": harness.MustDial(t, follower.Addr), "forwarded": forwarded}
	for queue, worker := range halfClosed {
		fmt.Fprintf(worker, "get %s/lease=2\r\n", queue)
		if err := worker.Conn.(*net.TCPConn).CloseWrite(); err != nil {
			t.Fatal(err)
		}
	}
	waiting.Close()
	overHTTP.Close()
	time.Sleep(1100 * time.Millisecond) // the length of the stall
	follower.Resume()

	for queue, worker := range halfClosed {
		if line, err := worker.R.ReadString('\n'); !strings.HasPrefix(line, "VALUE ") {
			t.Fatalf("%s: got %q (%v), want a job", queue, line, err)
		}
	}
	for _, queue := range queues {
		harness.Eventually(t, "the delivery ends", func() bool { return leader.State(t, queue).Reserved == 0 })
		if state := leader.State(t, queue); state.Ready != 1 {
			t.Errorf("got %+v, want one ready job", state)
		}
	}
}

// sendTake sends an HTTP request for a job, and does not read the response.
func sendTake(c *harness.Conn, queue, body string) {
	const format = "POST /api/v1/queues/%s/take HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n%s"
	fmt.Fprintf(c, format, queue, len(body), body)
}
