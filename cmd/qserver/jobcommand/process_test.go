package jobcommand

import (
	"io"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"
)

// The command's last line waits in its pipe, because the reader of the worker's output stalls.
func TestSlowLogKeepsTheEndOfStderr(t *testing.T) {
	logReader, log := io.Pipe()
	defer log.Close()
	resumed, resume, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer resumed.Close()

	cmd := exec.Command("sh", "-c", "echo first >&2; cat <&3; cat >&2")
	cmd.ExtraFiles = []*os.File{resumed}
	p, err := startProcess(cmd, []byte("reason"))
	if err != nil {
		t.Fatal(err)
	}
	go p.copyStderr(t.Context(), NewOutput(log, nil))
	logReader.Read(make([]byte, 1))
	resume.Close()

	if err := p.wait(t.Context()); err != nil {
		t.Fatal(err)
	}
	time.AfterFunc(outputWait+200*time.Millisecond, func() { io.Copy(io.Discard, logReader) })
	ended := p.awaitOutput()
	if got := p.stderrTail.summary(); !ended || !strings.HasPrefix(got, "reason") {
		t.Errorf("got %q; the output has ended: %v", got, ended)
	}
	if p.stderrLost.Load() {
		t.Error("output was dropped for a slow reader, want all of it written")
	}
}
