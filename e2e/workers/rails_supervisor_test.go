//go:build e2e

package workers

import (
	"encoding/json"
	"path/filepath"
	"syscall"
	"testing"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

// TestRailsSupervisor forks an application that has used its database and the adapter, and stops it in a transaction.
func TestRailsSupervisor(t *testing.T) {
	t.Parallel()
	for _, env := range railsEnvironments {
		t.Run(string(env), func(t *testing.T) {
			if env.Repeats(harness.Stable) {
				testmode.NeedFull(t)
			}
			t.Parallel()
			c := newTrial(t, subject{})
			c.serve()
			c.set("max_deliveries", 1)
			c.putRaw("celery", `{"task": "of another application"}`)
			database := "DATABASE_URL=sqlite3:" + filepath.Join(t.TempDir(), "shop.db")
			start := func(env harness.Environment) *workerProcess {
				cmd := railsCommand(t, env, patientURL(c.server.Addr), "bundle", "exec", "qserver-worker",
					"--processes", "2", "--shutdown-timeout", "0.2", "--lease", "600", "../forked_application.rb", "*")
				cmd.Env = append(cmd.Env, database)
				return c.startWorker(cmd)
			}
			w := start(env)
			w.awaitOutput("is not a job of this application")
			c.await("the hook in both processes, and the job from the boot", func() bool {
				return len(c.logged("hook ")) == 2 && len(c.logged("rows ")) == 1
			})
			job, finish := c.blockingJob()
			body, err := json.Marshal(map[string]any{"job_class": "InsertJob", "job_id": "1", "arguments": []string{job}})
			c.must(err)
			c.putRaw("jobs", string(body))
			c.awaitEvent("start", job, 1)
			w.signal(syscall.SIGTERM, false)
			w.WantExit(0)
			c.wantStopped(2, 1)
			if q := c.counts("celery"); q.Ready != 1 || q.FailedAttemptsTotal != 0 {
				t.Errorf("the other application's queue has %+v, want its job untouched", q)
			}
			finish()
			start(env)
			c.awaitEvent("end", job, 1)
			if rows := c.logged("rows "); rows[len(rows)-1] != "2" {
				t.Errorf("the jobs counted %v rows, want the interrupted insert rolled back", rows)
			}
		})
	}
}
