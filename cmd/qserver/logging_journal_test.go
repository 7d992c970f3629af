package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"qserver/cmd/qserver/servertest"
	"qserver/e2e/support/harness"
)

// runWithJournal runs qserver until it exits, and returns its output. JOURNAL_STREAM is always set, but identifies that
// output only if connected is true.
func runWithJournal(t *testing.T, connected bool, args ...string) string {
	t.Helper()
	output, err := os.Create(filepath.Join(t.TempDir(), "output"))
	if err != nil {
		t.Fatal(err)
	}
	defer output.Close()
	var stream syscall.Stat_t
	if err := syscall.Stat(output.Name(), &stream); err != nil {
		t.Fatal(err)
	}
	if !connected {
		stream.Ino++
	}

	cmd := exec.CommandContext(t.Context(), harness.Binary(t), args...)
	cmd.Env = append(harness.Environ(), fmt.Sprintf("JOURNAL_STREAM=%d:%d", stream.Dev, stream.Ino))
	cmd.Stdout = output
	cmd.Stderr = output
	cmd.Run()

	text, err := os.ReadFile(output.Name())
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func TestJournalPriorities(t *testing.T) {
	t.Parallel()
	users := filepath.Join(t.TempDir(), "users")
	harness.WriteAccounts(t, users, "ann", "secret")
	locked := servertest.Start(t, "-auth-file", users)

	failsLate := "-data " + t.TempDir() + " -listen 127.0.0.1:0 -admin 127.0.0.1:0 -pid " + t.TempDir()
	for _, tt := range []struct{ args, want string }{
		{"-memory invalid", `^<3>qserver: .*memory`},
		{"config /dev/null " + failsLate + " -log " + t.TempDir(), `^<3>qserver: -log .*\n+<3>-pid `},
		{failsLate, `^<6>time=\S+ level=INFO (?s:.*)^<3>qserver: -pid`},
		{failsLate + " -log -", `^<6>time=\S+ level=INFO `},
		{"work mail -url " + locked.Addr() + " -- true", `^<6>time=\S+ level=INFO msg="worker starting"(?s:.*)^<3>qserver: work: `},
	} {
		if got := runWithJournal(t, true, strings.Fields(tt.args)...); !regexp.MustCompile("(?m)" + tt.want).MatchString(got) {
			t.Errorf("%s: the journal got %q, want a match of %q", tt.args, got, tt.want)
		}
		if got := runWithJournal(t, false, strings.Fields(tt.args)...); regexp.MustCompile(`(?m)^[<\n]`).MatchString(got) {
			t.Errorf("%s: a redirected output got %q, want no priorities or empty lines", tt.args, got)
		}
	}
}
