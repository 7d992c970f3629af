//go:build e2e

package clients

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"testing"

	"qserver/e2e/support/harness"
)

// TestKestrelMove runs the program of docs/kestrel.md that moves messages. The source is a qserver, which takes the same options in
// the key; it keeps flags, which Kestrel does not.
func TestKestrelMove(t *testing.T) { testMove(t, "KYOTO=") }

func TestKyotoTycoonMove(t *testing.T) { testMove(t, "KYOTO=1") }

// TestMoveReportsRefusals checks that the program stops, and leaves the message on the old server, if either server refuses a command.
func TestMoveReportsRefusals(t *testing.T) {
	t.Parallel()
	python, script := moveProgram(t)
	from := harness.StartNode(t, "-plain-acks", "refuse")
	to := harness.StartNode(t)
	enqueueAll(t, from, "mail", 0, "hello")
	wantFailure := func(text string, source, target *harness.Process) {
		t.Helper()
		wantLoudFailure(t, text, []string{"env", "KYOTO=1", python, script, source.Addr, target.Addr, "mail"})
		harness.Eventually(t, "the message on the old server", func() bool { return from.Stat("mail_ready") == 1 })
	}
	for _, refusing := range startRefusingServers(t) {
		wantFailure("not taken", refusing, to)
		wantFailure("not stored", from, refusing)
	}
	wantFailure("not acked", from, to)
}

// moveProgram writes the program of docs/kestrel.md to a file.
func moveProgram(t *testing.T) (python, script string) {
	t.Helper()
	python = harness.Need(t, "Python 3.8 or newer", "-c", "import sys; assert sys.version_info >= (3, 8)", "python3", "/usr/bin/python3")
	script = filepath.Join(t.TempDir(), "move.py")
	for _, b := range harness.CodeBlocks(t, "../../docs/kestrel.md") {
		if b.Language == "python" {
			if err := os.WriteFile(script, []byte(b.Text), 0o600); err != nil {
				t.Fatal(err)
			}
		}
	}
	return python, script
}

func testMove(t *testing.T, env string) {
	t.Parallel()
	python, script := moveProgram(t)
	from, to := harness.StartNode(t), harness.StartNode(t)
	old := harness.MustDial(t, from.Addr)
	bodies := []string{"one", "", "END\r\n", "VALUE two 0 1\r\nx", "\x00\r\n\xff"}
	for i, body := range bodies {
		for _, queue := range []string{"two", "one"} {
			old.Do(fmt.Sprintf("set %s %d 0 %d\r\n%s\r\n", queue, i, len(body), body), "STORED")
		}
	}
	if got, want := output(t, "env", env, python, script, from.Addr, to.Addr, "one", "none", "two"), "one 5\nnone 0\ntwo 5\n"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	c := harness.MustDial(t, to.Addr)
	for _, queue := range []string{"one", "two"} {
		if items := from.Stat(queue + "_items"); items != 0 {
			t.Errorf("%s: %d messages are left on the old server", queue, items)
		}
		for i, body := range bodies {
			c.Do("get "+queue+"/peek\r\n", fmt.Sprintf("VALUE %s/peek %d %d", queue, i, len(body)))
			if _, err := io.CopyN(io.Discard, c.R, int64(len(body)+len("\r\nEND\r\n"))); err != nil {
				t.Fatal(err)
			}
			c.WantTaken(queue, body)
			c.Do("delete "+queue+"\r\n", "DELETED")
		}
		if _, ok := c.Take(queue); ok {
			t.Errorf("%s: more than was moved", queue)
		}
	}
}
