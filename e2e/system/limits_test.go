//go:build e2e

package system

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"qserver/e2e/support/harness"
)

// TestMoreClientsThanDescriptors shows that clients can't take the file descriptors that the update log needs: where they would, they are
// refused, and the others are served on.
func TestMoreClientsThanDescriptors(t *testing.T) {
	t.Parallel()
	k := newKiller(t)
	s := k.start([]string{"sh", "-c", `ulimit -n 256; exec "$0" "$@"`})
	if !s.Ready() {
		t.Fatal(s.Output())
	}
	if !strings.Contains(s.Output(), `msg="fewer connections than -max-conns: file descriptors are limited" limit=256`) {
		t.Errorf("nothing is said of the limit:\n%s", s.Output())
	}
	for range 400 { // idle ones at the HTTP port
		nc, err := net.Dial("tcp", s.HTTP)
		if err != nil {
			t.Fatal(err)
		}
		defer nc.Close()
	}
	served, refused := 0, 0
	body := strings.Repeat("x", 16<<10) // four fill a segment
	for range 400 {
		c, err := harness.Dial(s.Addr)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		fmt.Fprintf(c, "set jobs 0 0 %d\r\n%s\r\n", len(body), body)
		switch got, err := c.Line(); {
		case got == "STORED":
			served++
		case strings.HasPrefix(got, "SERVER_ERROR too many open connections"), err != nil && !errors.Is(err, os.ErrDeadlineExceeded):
			refused++
		default:
			t.Fatalf("a set is answered %q (%v)", got, err)
		}
	}
	if served < 64 || refused < 64 {
		t.Errorf("%d clients served, %d refused, want many of both", served, refused)
	}
	select {
	case <-s.Ended:
		t.Errorf("the server ended with code %d:\n%s", s.Cmd.ProcessState.ExitCode(), s.Output())
	default:
	}
}

// A client that sends command after command does not starve the others on a single core.
func BenchmarkTargetBusyClientOnOneCore(b *testing.B) { repeat(b, testBusyClientOnOneCore) }

func testBusyClientOnOneCore(t testing.TB) {
	t.Setenv("GOMAXPROCS", "1")
	s := harness.StartProgram(t, harness.Binary(t))
	ask := func(nc net.Conn) error {
		nc.SetDeadline(time.Now().Add(harness.Timeout))
		io.WriteString(nc, "version\r\n")
		_, err := nc.Read(make([]byte, 100))
		return err
	}
	var clients [2]net.Conn
	for i := range clients {
		nc, err := net.Dial("tcp", s.Addr)
		if err != nil {
			t.Fatal(err)
		}
		defer nc.Close()
		clients[i] = nc
	}
	busy, other := clients[0], clients[1]
	var ended sync.WaitGroup
	ended.Go(func() {
		for ask(busy) == nil {
		}
	})
	var times []time.Duration
	for range 50 {
		time.Sleep(10 * time.Millisecond) // the busy one is alone meanwhile
		began := time.Now()
		if err := ask(other); err != nil {
			t.Fatal(err)
		}
		times = append(times, time.Since(began))
	}
	busy.Close()
	ended.Wait()
	slices.Sort(times)
	target(t, "median response time", times[len(times)/2], 5*time.Millisecond)
}
