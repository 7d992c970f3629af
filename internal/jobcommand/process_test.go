package jobcommand

import (
	"io"
	"os/exec"
	"strings"
	"testing"
	"time"
)

// The command's last line waits in its pipe, because the reader of the worker's output stalls.
func TestSlowLogKeepsTheEndOfStderr(t *testing.T) {
	logReader, log := io.Pipe()
	defer log.Close()
	p, err := startProcess(exec.Command("sh", "-c", "echo first >&2; cat >&2"), log)
	if err != nil {
		t.Fatal(err)
	}
	logReader.Read(make([]byte, 1))
	p.feed([]byte("reason"))
	if err := p.wait(t.Context()); err != nil {
		t.Fatal(err)
	}
	time.AfterFunc(outputWait+200*time.Millisecond, func() { io.Copy(io.Discard, logReader) })
	ended := p.awaitOutput()
	if got := p.stderrTail.summary(); !ended || !strings.HasPrefix(got, "reason") {
		t.Errorf("got %q; the output has ended: %v", got, ended)
	}
}
