//go:build e2e

package workers

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
)

// djangoExample returns the code block of a page of the manual that contains text.
func djangoExample(t *testing.T, page, text string) string {
	t.Helper()
	blocks := harness.CodeBlocks(t, "../../docs/"+page)
	i := slices.IndexFunc(blocks, func(b harness.CodeBlock) bool { return strings.Contains(b.Text, text) })
	if i < 0 {
		t.Fatalf("docs/%s has no code block with %s", page, text)
	}
	return blocks[i].Text
}

// TestDjangoTransaction runs the manual's Celery example in a transaction that rolls back, and in one that commits.
func TestDjangoTransaction(t *testing.T) {
	t.Parallel()
	c := newTrial(t, subject{})
	c.serve()

	cmd := pythonCommand(t, harness.Stable, patientURL(c.server.Addr), "checkout.py", djangoExample(t, "celery.md", "transaction.atomic()"))
	cmd.Dir = t.TempDir()
	c.must(os.CopyFS(cmd.Dir, os.DirFS("testdata/django")))
	runUnittest(t, cmd, "DJANGO_SETTINGS_MODULE=shop.settings")

	if c.wantItems(1); t.Failed() {
		return
	}
	if body := c.take().Body; !strings.Contains(body, "committed") {
		t.Errorf("got %s, want the task of the committed transaction", body)
	}
}

// TestDjangoHandler runs the manual's handler in an application whose database connection breaks after every job.
func TestDjangoHandler(t *testing.T) {
	t.Parallel()
	python := harness.Need(t, "Django", "-c", "import django", "python3", "/usr/bin/python3")
	handler := djangoExample(t, "workers.md", "django.setup()")

	c := newTrial(t, subject{})
	dir := t.TempDir()
	c.must(os.CopyFS(dir, os.DirFS("testdata/django")))
	c.must(os.CopyFS(filepath.Join(dir, "qserver"), os.DirFS("../../clients/python/qserver")))
	c.must(os.WriteFile(filepath.Join(dir, "handler.py"), []byte(handler), 0o600))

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
