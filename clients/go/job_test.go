package qserver

import (
	"bufio"
	"io"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"qserver/cmd/qserver/servertest"
	"qserver/e2e/support/harness"
)

// oldServer forwards to target, but misspells the options that d15a7e8 lacks, and counts them.
func oldServer(t *testing.T, target string, rejected *atomic.Int32) string {
	misspell := strings.NewReplacer("position=", "unknown=", ",ack,", ",unknown,",
		"callback=", "unknown=", "join=", "unknown=", ",running", ",unknown")
	return listen(t, func(client net.Conn) {
		server, err := net.Dial("tcp", target)
		if err != nil {
			return
		}
		defer server.Close()
		go io.Copy(client, server)
		r := bufio.NewReader(client)
		for line, err := r.ReadString('\n'); err == nil; line, err = r.ReadString('\n') {
			if misspell.Replace(line) != line {
				rejected.Add(1)
			}
			misspell.WriteString(server, line)
		}
	})
}

func TestPositionAfterARelease(t *testing.T) {
	addr, ctx := servertest.Start(t).Addr(), t.Context()
	var rejected atomic.Int32
	current, old := connect(t, addr+patient), connect(t, oldServer(t, addr, &rejected)+patient)
	fail := func(c *Client, job *Job) error { return c.Fail(ctx, job, "no", time.Millisecond) }
	postpone := func(c *Client, job *Job) error { return c.Requeue(ctx, job, time.Millisecond) }
	for _, tt := range []struct {
		queue   string
		client  *Client
		release func(*Client, *Job) error
		first   string
	}{
		{"fail", current, fail, "b"},
		{strings.Repeat("q", maxKey), current, postpone, "b"},
		{"requeue", current, func(c *Client, job *Job) error { return c.Requeue(ctx, job, 0) }, "a"},
		{"old-fail", old, fail, "a"},
		{"old-postpone", old, postpone, "a"},
	} {
		put(t, current, Message{Queue: tt.queue, Body: []byte("a")})
		put(t, current, Message{Queue: tt.queue, Body: []byte("b")})
		wantError(t, tt.release(tt.client, take(t, current, tt.queue)), nil)
		harness.Eventually(t, "the delay", func() bool { return must(current.Counts(ctx, tt.queue)).Ready == 2 })
		if got := take(t, current, tt.queue).Body; string(got) != tt.first {
			t.Errorf("%.20s: got %s first, want %s", tt.queue, got, tt.first)
		}
	}
	if got := rejected.Load(); got != 1 {
		t.Errorf("the old server rejected %d commands on one connection, want 1", got)
	}
}

func TestAckFailed(t *testing.T) {
	addr, ctx := servertest.Start(t).Addr(), t.Context()
	var rejected atomic.Int32
	for _, host := range []string{addr, oldServer(t, addr, &rejected)} {
		c := connect(t, host+patient)
		put(t, c, Message{Queue: "q"})
		job := take(t, c, "q")
		wantError(t, c.AckFailed(ctx, job, "no paper"), nil)
		wantError(t, c.AckFailed(ctx, job, "no paper"), ErrLeaseLost)
		wantCounts(t, c, "q", Counts{})
	}
	if got := rejected.Load(); got != 1 {
		t.Errorf("the old server rejected %d commands on one connection, want 1", got)
	}
}
