//go:build e2e

package differential

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"

	"qserver/e2e/support/harness"
)

// phpCommand returns a command of the application in testdata/name. setup is the command that prepares it, once.
func phpCommand(r *run, name string, setup []string, args ...string) *exec.Cmd {
	php := harness.Newest.Argv(r.T, "php")
	cmd := exec.Command(php[0], slices.Concat(php[1:], args)...)
	cmd.Env = harness.Environ()
	cmd.Dir = harness.PHPApp(r.T, name, func(dir string) error {
		return errors.Join(
			os.CopyFS(dir, os.DirFS("testdata/php")),
			os.CopyFS(dir, os.DirFS(filepath.Join("testdata", name))),
			os.MkdirAll(filepath.Join(dir, "bootstrap", "cache"), 0o755),
			harness.RunIn(dir, slices.Concat(php, setup), "TEST_DIR="+dir),
		)
	})
	return cmd
}

// phpShortenBackoff replaces the 5 s for which a job waits after it ended its worker.
func phpShortenBackoff(r *run, queue string) {
	if r.backend == qserver {
		r.server.API(r.T, "PATCH queues/"+queue+"/settings", map[string]string{"backoff": "fixed:10ms"})
	}
}

// phpAwaitRelease waits until the helper process has reported a crash, and the job is ready again.
func phpAwaitRelease(r *run, queue string) {
	if r.backend == qserver {
		r.until("the job's release", func() bool { q := r.server.State(r.T, queue); return q.Ready == q.Items })
	}
}

// phpAwaitIdle waits until a worker long-polls the queue, or has called holdIdleRedisWorker.
func phpAwaitIdle(r *run, queue string) {
	phpShortenBackoff(r, queue) // the API lists no queue that has neither messages nor settings
	r.until("an idle worker", func() bool {
		if r.backend == qserver {
			return r.server.State(r.T, queue).Waiters == 1
		}
		_, err := os.Stat(filepath.Join(r.dir, "idle"))
		return err == nil
	})
}
