//go:build e2e

package workers

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"qserver/internal/testsupport/harness"
)

// TestDjangoHandler runs the manual's handler in an application whose database connection breaks after every job.
func TestDjangoHandler(t *testing.T) {
	t.Parallel()
	python := harness.Need(t, "Django", "-c", "import django", "python3", "/usr/bin/python3")
	blocks := harness.CodeBlocks(t, "../../docs/workers.md")
	handler := slices.IndexFunc(blocks, func(b harness.CodeBlock) bool { return strings.Contains(b.Text, "django.setup()") })
	if handler < 0 {
		t.Fatal("docs/workers.md has no code block with django.setup()")
	}

	c := newTrial(t, subject{})
	dir := t.TempDir()
	c.must(os.CopyFS(dir, os.DirFS("testdata/django")))
	c.must(os.CopyFS(filepath.Join(dir, "qserver"), os.DirFS("../../clients/python/qserver")))
	c.must(os.WriteFile(filepath.Join(dir, "handler.py"), []byte(blocks[handler].Text), 0o600))

	c.serve()
	c.set("max_deliveries", 1)
	c.putRaw("jobs", "1")
	c.putRaw("jobs", "1")

	cmd := exec.Command(python, "-Bc", "from qserver.cli import main; main()", "handler.py", "jobs")
	cmd.Dir = dir
	cmd.Env = append(harness.Environ(), "DJANGO_SETTINGS_MODULE=shop.settings", "QSERVER_URL="+patientURL(c.server.Addr))
	worker := harness.SpawnGroup(t, cmd)
	if acked := c.drain("jobs").AckedTotal; acked != 2 {
		t.Errorf("the worker acked %d jobs, want both:\n%s", acked, worker.Output())
	}
}
