package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"qserver/e2e/support/harness"
)

func TestTakeResumesAfterFullDisk(t *testing.T) {
	t.Parallel()
	server := harness.StartProgram(t, harness.Binary(t), "-sync", "never")

	for queue, script := range map[string]string{
		"appended":   `(ulimit -f 2; "$0" take "$1" -n 30 >>"$2"); "$0" take "$1" -n 30 >>"$2"`,
		"shared":     `exec >"$2"; (ulimit -f 2; "$0" take "$1" -n 30); "$0" take "$1" -n 30`,
		"one-by-one": `(ulimit -f 1; while "$0" take "$1" >>"$2"; do :; done); "$0" take "$1" -n 30 >>"$2"`,
	} {
		jobs := numberedLines(0, 30)
		server.PipeTo(t, jobs, "put", queue, "-lines")

		file := filepath.Join(t.TempDir(), "out")
		cmd := exec.Command("sh", "-c", script, harness.Binary(t), queue, file)
		cmd.Env = append(harness.Environ(), "QSERVER_ADMIN="+server.HTTP)
		stderr, err := cmd.CombinedOutput()

		if got, _ := os.ReadFile(file); err != nil || string(got) != jobs || len(stderr) == 0 {
			t.Errorf("%s: got %d bytes (%v, %q), want an error and then each job whole, in %d",
				queue, len(got), err, stderr, len(jobs))
		}
	}
}

// The test is not parallel, because another test's child process could briefly hold the pipe open.
func TestTakeIntoClosedPipe(t *testing.T) {
	server := harness.StartProgram(t, harness.Binary(t), "-sync", "never")
	server.MustRun(t, "set", "q", "max_deliveries=1")
	server.MustRun(t, "put", "q", "job")

	reader, writer, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	reader.Close()
	defer writer.Close()

	cmd := exec.Command(harness.Binary(t), "take", "q", "-admin", server.HTTP)
	cmd.Env, cmd.Stdout = harness.Environ(), writer
	err = cmd.Run()

	if state := server.State(t, "q"); err == nil || state.Ready != 1 {
		t.Errorf("after take (%v), the queue is %+v, want an error and the job ready", err, state)
	}
}
