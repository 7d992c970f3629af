//go:build e2e

package system

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"qserver/cmd/qserver/cli"
	"qserver/e2e/support/harness"
)

// removeLastSegments removes the last two files of a log. One of them may be the spare.
func removeLastSegments(t *testing.T, dir string) {
	t.Helper()
	segments, err := filepath.Glob(filepath.Join(dir, "*.ulog"))
	if err != nil || len(segments) == 0 {
		t.Fatalf("got segments %q, %v", segments, err)
	}
	for _, path := range segments[max(0, len(segments)-2):] {
		if err := os.Remove(path); err != nil {
			t.Fatal(err)
		}
	}
}

func wantDataError(t *testing.T, text string, args ...string) {
	t.Helper()
	if out, err := harness.Run(t, args...); cli.ExitCode(err) != cli.ExitData || !strings.Contains(out+harness.ErrText(err), text) {
		t.Errorf("qserver %q: got %v, want exit status 65 and %q:\n%s", args, err, text, out)
	}
}

var eightMegabytes = strings.Repeat(strings.Repeat("x", 8000)+"\n", 1000)

func TestInterruptedCopy(t *testing.T) {
	t.Parallel()
	s := harness.StartNode(t, "-ulim", "1MiB", "-admin", harness.AnyPort)
	harness.PipeTo(t, eightMegabytes, "put", "jobs", "-lines", "-admin", s.HTTP)
	s.Kill()
	removeLastSegments(t, filepath.Join(s.Dir, "ulog"))
	wantDataError(t, "segment is missing", "check", s.Dir)
	wantDataError(t, "first put back any missing files", "check", s.Dir)
	s.Launch()
	s.WantExit(cli.ExitData)
	if out := harness.MustRun(t, "repair", s.Dir); !strings.Contains(out, "missing: the end of the update log") {
		t.Errorf("repair does not report the loss:\n%s", out)
	}
	harness.MustRun(t, "check", s.Dir)
	s.Start()
}

func TestInterruptedCopyOfNode(t *testing.T) {
	t.Parallel()
	c := startMembers(t, append(calm, "-ulim", "1MiB")...)
	m := c.followers()[0]
	log := filepath.Join(m.Dir, "cluster", "log")
	harness.PipeTo(t, eightMegabytes, "put", "jobs", "-lines", "-admin", c.leader().admin)
	harness.Eventually(t, "the Raft log has three segments", func() bool {
		segments, _ := filepath.Glob(filepath.Join(log, "*.ulog"))
		return len(segments) >= 3
	})
	m.Stop()
	harness.MustRun(t, "check", m.Dir)
	removeLastSegments(t, log)
	wantDataError(t, "segment is missing", "check", m.Dir)
	wantDataError(t, "start this one with an empty data directory", "repair", m.Dir)
	m.start()
	c.follows(m)

	// A repair must not write records that the cluster lacks.
	m = c.followers()[slices.IndexFunc(c.followers(), func(other *member) bool { return other != m })]
	m.Stop()
	if err := os.RemoveAll(filepath.Join(m.Dir, "ulog")); err != nil {
		t.Fatal(err)
	}
	wantDataError(t, "the update log is missing", "check", m.Dir)
	harness.MustRun(t, "repair", m.Dir)
	harness.MustRun(t, "check", m.Dir)
	m.start()
	c.follows(m)
	if diverged, _ := filepath.Glob(filepath.Join(m.Dir, "diverged*")); len(diverged) > 0 {
		t.Errorf("the repaired node has diverged: %q", diverged)
	}
}
