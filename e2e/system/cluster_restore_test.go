//go:build e2e

package system

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"qserver/cmd/qserver/cli"
	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

// TestClusterRestoredNode loses acknowledged messages by restoring a node from an old copy, and recovers them as docs/cluster.md describes.
func TestClusterRestoredNode(t *testing.T) {
	testmode.NeedFull(t)
	t.Parallel()
	all := startMembers(t, calm...)
	a, followers := all.leader(), all.followers()
	b, c := followers[0], followers[1]
	old := t.TempDir()
	b.Stop()
	if err := os.CopyFS(old, os.DirFS(b.Dir)); err != nil {
		t.Fatal(err)
	}
	b.start()
	enqueueRange(t, all.leader().Addr, "common", 1, 1)
	all.whole()
	c.Stop()
	enqueueRange(t, all.leader().Addr, "jobs", 1, 100)
	all.whole()
	a.Kill()
	b.Kill()
	if err := errors.Join(os.RemoveAll(b.Dir), os.CopyFS(b.Dir, os.DirFS(old))); err != nil {
		t.Fatal(err)
	}
	b.start()
	c.start()
	all.leader()
	a.start()

	var kept []string
	all.await("qserver cluster reports the diverged records", func() error {
		kept, _ = filepath.Glob(filepath.Join(a.Dir, "diverged-*"))
		out, err := harness.Run(t, "cluster", "-admin", c.admin)
		if len(kept) != 1 || !strings.Contains(out, kept[0]) || cli.ExitCode(err) != cli.ExitNotDone {
			return fmt.Errorf("kept %q; error %v; output:\n%s", kept, err, out)
		}
		return nil
	})
	rescue := harness.NewNode(t, harness.DataDir(t), harness.FreeAddress(t))
	if err := errors.Join(os.RemoveAll(rescue.Dir), os.Rename(kept[0], rescue.Dir)); err != nil {
		t.Fatal(err)
	}
	if out := harness.MustRun(t, "cluster", "recover", "-look", rescue.Dir); !strings.Contains(out, "may be missing") {
		t.Errorf("recover -look does not warn of missing messages:\n%s", out)
	}
	harness.MustRun(t, "cluster", "recover", rescue.Dir)
	rescue.Start()
	if got := rescue.Stat("jobs_items"); got != 100 {
		t.Errorf("recovered %d messages, want 100", got)
	}
	all.whole()
}
