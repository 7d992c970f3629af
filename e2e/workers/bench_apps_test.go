//go:build e2e

package workers

import (
	"os/exec"
	"path/filepath"
	"testing"

	"qserver/e2e/support/harness"
)

// benchFramework runs a script of testdata/bench in the conformance suite's installation of a framework.
type benchFramework struct {
	name             string
	interpreter      func(args ...string) *exec.Cmd
	producer, worker []string // its arguments
	size             int      // jobs per round for each way to enqueue
	workTarget       float64  // jobs worked, relative to Redis without persistence
	redisKeys        string   // where Redis keeps the waiting and reserved jobs
	versions         string   // as the producer reports them
}

func (f *benchFramework) jobs() int { return max(1, int(float64(f.size)**benchScale)) }

func benchFrameworks(b *testing.B) []*benchFramework {
	harness.Need(b, "redis-server", "-c", "command -v redis-server", "sh")
	scripts, err := filepath.Abs("testdata/bench")
	if err != nil {
		b.Fatal(err)
	}
	celery := filepath.Join(scripts, "celery_bench.py")
	laravel := filepath.Join(scripts, "laravel_bench.php")
	return []*benchFramework{{
		name:        "Laravel",
		interpreter: func(args ...string) *exec.Cmd { return laravelPHP(b, harness.Newest, args...) },
		producer:    []string{laravel},
		worker:      []string{laravel, "queue:work", "--queue=jobs", "--tries=2", "--quiet"},
		size:        1500,
		workTarget:  1.2,
		redisKeys:   "queues:jobs queues:jobs:reserved",
	}, {
		name:        "Celery",
		interpreter: func(args ...string) *exec.Cmd { return pythonCommand(b, harness.Newest, "", args...) },
		producer:    []string{celery},
		worker:      []string{celery, "worker", "--concurrency=2", "--without-mingle", "--without-gossip", "--without-heartbeat"},
		size:        750,
		workTarget:  2,
		redisKeys:   "jobs unacked",
	}}
}
