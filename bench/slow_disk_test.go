package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
)

// countStopsCommand is the argument with which the test binary runs countStops.
const countStopsCommand = "count-stops"

const countedCalls = 1000

// countStops prints how often a thread other than the first one slept during countedCalls system calls that never block.
func countStops() error {
	sleeps := func() (n int) {
		status, _ := os.ReadFile("/proc/thread-self/status")
		_, rest, _ := strings.Cut(string(status), "\nvoluntary_ctxt_switches:")
		if _, err := fmt.Sscan(rest, &n); err != nil {
			panic(err)
		}
		return n
	}
	count := func() int {
		runtime.LockOSThread()
		before := sleeps()
		for range countedCalls {
			os.Getppid()
		}
		return sleeps() - before
	}
	here, other := count(), make(chan int)
	go func() { other <- count() }() // at most one of the two is on the first thread
	_, err := fmt.Print(max(here, <-other))
	return err
}

// Otherwise the delay would slow a server with threads more than Redis.
func testOtherCallsAreNotStopped(t *testing.T) {
	line := slices.Concat(fsyncDelayWrapper(time.Millisecond), []string{os.Args[0], countStopsCommand})
	out, err := exec.CommandContext(t.Context(), line[0], line[1:]...).CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	if stops, err := strconv.Atoi(string(out)); err != nil || stops >= countedCalls {
		t.Errorf("a thread was stopped %s times in %d system calls", out, countedCalls)
	}
}

func testFreezeUnderStrace(t *testing.T) {
	e := &env{dir: t.TempDir(), fsyncDelay: time.Millisecond}
	p, err := e.startServer(t.Context(), filepath.Join(e.dir, "log"), "sh", "-c", "echo ready; exec sleep 600")
	if err != nil {
		t.Fatal(err)
	}
	defer p.kill()
	if err := p.await(t.Context(), func() bool { return p.logTail() == "ready" }); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	if err := freeze(ctx, []*process{p}); err != nil {
		t.Error(err)
	}
}
