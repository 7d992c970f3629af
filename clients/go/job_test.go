package qserver

import (
	"bufio"
	"errors"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"qserver/cmd/qserver/servertest"
	"qserver/e2e/support/harness"
)

// oldServer forwards to target, but misspells some options, so that the server does not know them.
func oldServer(t *testing.T, target string) string {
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
			misspell.WriteString(server, line)
		}
	})
}

func TestPositionAfterARelease(t *testing.T) {
	addr, ctx := servertest.Start(t).Addr(), t.Context()
	c := connect(t, addr+patient)
	fail := func(c *Client, job *Job) error { return c.Fail(ctx, job, "no", time.Millisecond) }
	postpone := func(c *Client, job *Job) error { return c.Requeue(ctx, job, time.Millisecond) }
	for _, tt := range []struct {
		queue   string
		release func(*Client, *Job) error
		first   string
	}{
		{"fail", fail, "b"},
		{strings.Repeat("q", maxKey), postpone, "b"},
		{"requeue", func(c *Client, job *Job) error { return c.Requeue(ctx, job, 0) }, "a"},
	} {
		put(t, c, Message{Queue: tt.queue, Body: []byte("a")})
		put(t, c, Message{Queue: tt.queue, Body: []byte("b")})
		wantError(t, tt.release(c, take(t, c, tt.queue)), nil)
		harness.Eventually(t, "the delay", func() bool { return must(c.Counts(ctx, tt.queue)).Ready == 2 })
		if got := take(t, c, tt.queue).Body; string(got) != tt.first {
			t.Errorf("%.20s: got %s first, want %s", tt.queue, got, tt.first)
		}
	}
}

func TestAckFailed(t *testing.T) {
	c, ctx := connect(t, servertest.Start(t).Addr()+patient), t.Context()
	put(t, c, Message{Queue: "q"})
	job := take(t, c, "q")
	wantError(t, c.AckFailed(ctx, job, "no paper"), nil)
	wantError(t, c.AckFailed(ctx, job, "no paper"), ErrLeaseLost)
	wantCounts(t, c, "q", Counts{})
}

func TestOldServerIsToldToUpgrade(t *testing.T) {
	c, ctx := connect(t, oldServer(t, servertest.Start(t).Addr())+patient), t.Context()
	put(t, c, Message{Queue: "q"})
	job := take(t, c, "q")

	errs := map[string]error{
		"fail":       c.Fail(ctx, job, "no", 0),
		"ack failed": c.AckFailed(ctx, job, "no"),
		"requeue":    c.Requeue(ctx, job, time.Hour),
		"close":      c.CloseBatch(ctx, "q:name"),
	}
	_, errs["open"] = c.OpenBatch(ctx, Batch{Queue: "q"})
	_, errs["join"] = c.Enqueue(ctx, Message{Queue: "q", Batch: "q:name"})
	_, errs["info"] = c.BatchInfo(ctx, "q:name")
	_, errs["cancel"] = c.CancelRunning(ctx, "q", "k")

	const want = "too old for this request: upgrade it"
	for call, err := range errs {
		if !errors.Is(err, ErrRefused) || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want a refusal with %q", call, err, want)
		}
	}
	wantCounts(t, c, "q", Counts{Reserved: 1})
}
