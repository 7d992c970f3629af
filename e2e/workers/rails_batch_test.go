//go:build e2e

package workers

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"qserver/e2e/support/harness"
)

func TestRailsBatchThroughKills(t *testing.T) {
	t.Parallel()
	importThroughKills(t, 600, 1)
}

// BenchmarkTargetBatchInRails is TestRailsBatchThroughKills at full size.
func BenchmarkTargetBatchInRails(b *testing.B) {
	importThroughKills(b, 100_000, 5)
}

// importThroughKills imports rows as one batch on the production set-up. Each round kills a worker and the leader.
func importThroughKills(t testing.TB, rows, rounds int) {
	prod := harness.StartProduction(t)
	stages := 2*rounds + 1
	app := &batchImport{t: t, dir: t.TempDir(), url: clusterURL(t, prod), rows: rows, stages: stages}
	producer := app.produce()
	app.await("the first members", func() bool { return prod.Nodes[0].State(t, "rows").Items > 0 })
	work := func() *harness.Process {
		return app.work("--concurrency", "4", "--lease", "3", "--backoff", "0.1", "rows")
	}
	work()
	victim := work()

	// The rows of the next stage cannot end yet, so every kill meets an unfinished batch.
	for stage := range stages - 1 {
		app.allow(stage)
		middle := (2*stage + 1) * rows / (2 * stages)
		app.await("the middle of a stage", func() bool { return len(app.read("runs")) >= middle })

		if stage%2 == 0 {
			leader := prod.Leader()
			leader.Kill()
			leader.Start()
		} else {
			syscall.Kill(-victim.Pid, syscall.SIGKILL) // its process group
			victim = work()
		}
	}
	app.allow(stages - 1)
	producer.WantExit(0)

	leader := prod.Leader()
	app.await("the callback", func() bool { return leader.State(t, "reports").Items > 0 })
	failed := rows / 100
	if got := leader.State(t, "rows"); got.Items != 0 || got.Dead != failed {
		t.Errorf("after the callback, the members' queue is %+v, want only %d dead letters", got, failed)
	}
	app.wantReport(leader, "failure", failed)
	t.Logf("%d rows took %d runs", rows, len(app.read("runs")))
}

// batchImport runs testdata/ruby/batch_import.rb in dir. Its rows are divided into stages.
type batchImport struct {
	t            testing.TB
	dir, url     string
	rows, stages int
}

const batchImportScript = "testdata/ruby/batch_import.rb"

func (a *batchImport) produce() *harness.Process {
	return a.ruby(a.abs(batchImportScript))
}

func (a *batchImport) work(args ...string) *harness.Process {
	return a.ruby(append([]string{a.abs(rubyPackage + "/exe/qserver-worker"), a.abs(batchImportScript)}, args...)...)
}

// ruby starts Ruby with the source of the gem.
func (a *batchImport) ruby(args ...string) *harness.Process {
	argv := harness.Stable.Argv(a.t, "ruby", "-I", a.abs(rubyPackage+"/lib"), "-I", a.abs(rubyPackage+"/test"))
	cmd := exec.Command(argv[0], append(argv[1:], args...)...)
	cmd.Dir = a.dir
	cmd.Env = append(harness.Environ(), "RAILS_ENV=production", "QSERVER_URL="+a.url,
		"TEST_DATABASE="+a.dir+"/shop.db?timeout=50000",
		fmt.Sprint("TEST_ROWS=", a.rows), fmt.Sprint("TEST_STAGES=", a.stages))
	return harness.SpawnGroup(a.t, cmd)
}

func (a *batchImport) abs(path string) string {
	path, err := filepath.Abs(path)
	if err != nil {
		a.t.Fatal(err)
	}
	return path
}

// allow lets the rows of a stage run.
func (a *batchImport) allow(stage int) {
	if err := os.WriteFile(fmt.Sprint(a.dir, "/stage-", stage), nil, 0o644); err != nil {
		a.t.Fatal(err)
	}
}

// read returns what the application has written to a file so far.
func (a *batchImport) read(name string) string {
	text, _ := os.ReadFile(filepath.Join(a.dir, name))
	return string(text)
}

// await waits until done, for as long as rows keep running.
func (a *batchImport) await(what string, done func() bool) {
	a.t.Helper()
	for !done() {
		runs := len(a.read("runs"))
		harness.Eventually(a.t, what, func() bool { return done() || len(a.read("runs")) > runs+1000 })
	}
}

// wantReport runs the callbacks. They have had no worker so far, so the queue holds all that the server has enqueued.
func (a *batchImport) wantReport(server *harness.Process, event string, failed int) {
	a.t.Helper()
	if got := server.State(a.t, "reports").Items; got != 1 {
		a.t.Errorf("the server has enqueued %d callbacks, want 1", got)
	}

	a.work("--lease", "600", "reports")
	a.await("the report", func() bool { return server.State(a.t, "reports").Items == 0 })
	completed := a.rows - failed
	want := fmt.Sprintf("%s: %d jobs, %d completed, %d failed, %[3]d rows\n", event, a.rows, completed, failed)
	if got := a.read("reports"); got != want {
		a.t.Errorf("the callbacks wrote %q, want %q", got, want)
	}
}
