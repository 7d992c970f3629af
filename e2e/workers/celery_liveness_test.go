//go:build e2e

package workers

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testdisk"
)

// TestCeleryLivenessOnFullDisk starts a worker with the manual's probe while the server refuses enqueues.
func TestCeleryLivenessOnFullDisk(t *testing.T) {
	t.Parallel()
	disk, resize := testdisk.Small(t, 256<<20)
	s := harness.NewNode(t, filepath.Join(disk, "data"), harness.AnyPort)
	s.Start()
	url, dir := patientURL(s.Addr), t.TempDir()
	runCelery(t, url, "call", "tasks.perform", "--args", `["job"]`)
	resize(32 << 20)
	if err := os.WriteFile(filepath.Join(disk, "filler"), make([]byte, 29<<20), 0o600); err != nil {
		t.Fatal(err)
	}
	harness.Eventually(t, "the disk is full", func() bool { return strings.Contains(s.Output(), "disk full") })

	var step, probe string
	for _, block := range harness.CodeBlocks(t, "../../docs/celery.md") {
		text := strings.NewReplacer("/tmp/", dir+"/", "call_repeatedly(10,", "call_repeatedly(1,").Replace(block.Text)
		if m := regexp.MustCompile(`\[sh, -c, '(.*)'\]`).FindStringSubmatch(text); m != nil {
			probe = m[1]
		} else if strings.Contains(text, "class Liveness") {
			step = text
		}
	}
	passes := func() bool { return exec.Command("sh", "-c", probe).Run() == nil }
	if passes() {
		t.Fatalf("the probe %q passes without a worker", probe)
	}
	cmd := pythonCommand(t, harness.Newest, url, "-c", "from tasks import app\n"+step+`app.worker_main(["worker", "-c", "1", "-l", "info"])`)
	cmd.Env = append(cmd.Env, "TEST_LOG="+filepath.Join(dir, "log"))
	worker := harness.SpawnGroup(t, cmd)
	if output, ok := worker.Line("succeeded in"); !ok {
		t.Fatalf("the task did not run:\n%s", output)
	}
	harness.Eventually(t, "the probe passes", passes)
}
