package qserver

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	serverconfig "qserver/cmd/qserver/config"
	"qserver/cmd/qserver/server"
)

// patient keeps a loaded machine from causing timeouts.
const patient = "?timeout=60&retry=60"

// TestMain runs the server that the examples find through QSERVER_URL.
func TestMain(m *testing.M) {
	dir := must(os.MkdirTemp("", "qserver-examples"))
	defer os.RemoveAll(dir)
	ready := make(chan struct{})
	flags := must(serverconfig.Parse([]string{"-data", dir, "-listen", "127.0.0.1:0", "-admin", "127.0.0.1:0"}, nil))
	s := must(server.New(flags, server.Options{OnReady: func(*server.Server) { close(ready) }}))
	ctx, stop := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { must(s, s.Run(ctx)) })
	defer running.Wait()
	defer stop()
	<-ready
	os.Setenv("QSERVER_URL", s.Addr()+patient)
	m.Run()
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// connect returns a client that does not pass over a slow host, so that a stall of the machine cannot change the order in which
// it tries them. A test with a silent host must restore quickDialTimeout.
func connect(t *testing.T, url string) *Client {
	c := must(NewClient(url))
	c.config.quickTimeout = time.Minute
	t.Cleanup(func() { c.Close() })
	return c
}

func wantError(t *testing.T, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Fatalf("got the error %v, want %v", got, want)
	}
}

func wantCounts(t *testing.T, c *Client, queue string, want Counts) {
	t.Helper()
	if got, err := c.Counts(t.Context(), queue); got != want || err != nil {
		t.Fatalf("%s has %+v, %v; want %+v", queue, got, err, want)
	}
}

func put(t *testing.T, c *Client, m Message) uint64 {
	t.Helper()
	id, err := c.Enqueue(t.Context(), m)
	wantError(t, err, nil)
	return id
}

func take(t *testing.T, c *Client, queues ...string) *Job {
	t.Helper()
	job, err := c.Reserve(t.Context(), queues, time.Minute, time.Hour)
	if job == nil {
		t.Fatalf("no job in %q: %v", queues, err)
	}
	return job
}

// listen serves each connection on a free port, and returns the address.
func listen(t *testing.T, serve func(net.Conn)) string {
	l := must(net.Listen("tcp", "127.0.0.1:0"))
	t.Cleanup(func() { l.Close() })
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			go func() {
				defer c.Close()
				serve(c)
			}()
		}
	}()
	return l.Addr().String()
}

// proxy forwards to target, and disconnects at each response line that pass rejects.
func proxy(t *testing.T, target string, pass func(line string) bool) string {
	return listen(t, func(client net.Conn) {
		server, err := net.Dial("tcp", target)
		if err != nil {
			return
		}
		go func() {
			defer server.Close()
			io.Copy(server, client)
		}()
		r := bufio.NewReader(server)
		for line, err := r.ReadString('\n'); err == nil && pass(line); line, err = r.ReadString('\n') {
			io.WriteString(client, line)
		}
	})
}

// lose rejects the nth line that has a prefix.
func lose(prefix string, n int32) func(string) bool {
	var seen atomic.Int32
	return func(line string) bool { return !strings.HasPrefix(line, prefix) || seen.Add(1) != n }
}
