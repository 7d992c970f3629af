//go:build e2e

package faults

import (
	"bufio"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"qserver/e2e/support/failcall"
	"qserver/e2e/support/harness"
)

// The packages' test server resets without waiting for the disk, and removes only what it has created.
func TestTestServerResets(t *testing.T) {
	t.Parallel()
	dir := harness.DataDir(t)
	socket, kept := filepath.Join(dir, "socket"), filepath.Join(dir, "data")
	if err := os.MkdirAll(kept, 0o700); err != nil {
		t.Fatal(err)
	}

	args := []string{"test-server", "-socket", socket, "-admin", harness.AnyPort}
	if _, err := harness.Run(t, append(args, "-data", kept)...); err == nil {
		t.Error("it accepts -data")
	}

	disk := failcall.New(t, dir)
	disk.Arm(failcall.Fault{})
	argv := disk.Command(append([]string{harness.Binary(t)}, args...)...)
	server := exec.CommandContext(t.Context(), argv[0], argv[1:]...)
	server.Env = append(harness.Environ(), "QSERVER_DATA="+kept)
	input, inputErr := server.StdinPipe()
	output, outputErr := server.StderrPipe()
	if err := errors.Join(inputErr, outputErr, server.Start()); err != nil {
		t.Fatal(err)
	}

	const starts = 3
	ready := 0
	for log := bufio.NewScanner(output); log.Scan(); {
		if !strings.Contains(log.Text(), "msg=ready") {
			continue
		}
		if got := harness.TalkTo(t, "unix", socket, "get q\r\nset q 0 0 1\r\nx\r\nquit\r\n"); got != "END\r\nSTORED\r\n" {
			t.Errorf("got %q, want an empty queue", got)
		}
		if ready++; ready < starts {
			fmt.Fprintln(input)
		} else {
			input.Close()
		}
	}
	if err := server.Wait(); err != nil || ready != starts {
		t.Fatalf("it ended with %v after %d starts, want %d", err, ready, starts)
	}

	syncs := 0
	for _, call := range disk.Disarm() {
		if call.Call == "sync" {
			syncs++
		}
	}
	if syncs > starts { // bbolt always syncs a new file
		t.Errorf("%d starts took %d fsyncs", starts, syncs)
	}
	if left, _ := filepath.Glob(kept + "*"); len(left) != 1 || left[0] != kept {
		t.Errorf("directories %q are left, want only %s", left, kept)
	}
}
