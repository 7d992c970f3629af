package main

import (
	"io"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"qserver/cmd/qserver/cli"
	"qserver/e2e/support/harness"
)

// The pipe stays open throughout, as that of tail -f does.
func TestPutLinesFromOpenPipe(t *testing.T) {
	t.Parallel()
	server := harness.StartProgram(t, harness.Binary(t))
	start := func(queue, input string) (*harness.Process, io.Writer) {
		cmd := exec.Command(harness.Binary(t), "put", queue, "-lines", "-admin", server.HTTP)
		stdin, err := cmd.StdinPipe()
		if err != nil {
			t.Fatal(err)
		}
		put := harness.Spawn(t, cmd)
		io.WriteString(stdin, input)
		harness.Eventually(t, "the first line in "+queue, func() bool { return server.State(t, queue).Ready == 1 })
		return put, stdin
	}

	put, stdin := start("signaled", "one\ntw")
	io.WriteString(stdin, "o\nfragm")
	put.Signal(syscall.SIGTERM)
	put.WantExit(cli.ExitNotDone)
	if got := harness.MustRun(t, "take", "signaled", "-n", "9", "-admin", server.HTTP); got != "one\ntwo\n" {
		t.Errorf("the queue has %q, and put printed %q", got, put.Output())
	}

	server.API(t, "PATCH queues/full/settings", map[string]any{"max_items": 1})
	const utf16Line = "a\x00\r\x00\n\x00"
	put, stdin = start("full", "\xff\xfe"+utf16Line)
	io.WriteString(stdin, utf16Line)
	put.WantExit(cli.ExitNotDone)
	if got := put.Output(); !strings.Contains(got, "max_items") || !strings.Contains(got, ": line 2: ") {
		t.Errorf("after a refusal, put printed %q", got)
	}
}
