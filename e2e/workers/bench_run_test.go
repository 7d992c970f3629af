//go:build e2e

package workers

import (
	"encoding/json"
	"fmt"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"qserver/e2e/support/harness"
)

type benchBroker int

const (
	benchQserver benchBroker = iota
	benchRedis
	benchRedisAlways
	benchBrokers
)

func (k benchBroker) String() string {
	return [...]string{"qserver", "Redis without persistence", "Redis `appendfsync always`"}[k]
}

// benchLine is the length of what a job logs as it starts: its number and the Unix time, as "%9d %17.6f\n".
const benchLine = 28

// benchRun is a framework on a fresh broker.
type benchRun struct {
	*benchFramework
	b        *testing.B
	server   *harness.Process
	url, log string
	drained  func() bool // whether the broker holds no job, not even a reserved one
}

func newBenchRun(b *testing.B, f *benchFramework, broker benchBroker) *benchRun {
	addr := harness.FreeAddress(b)
	r := &benchRun{benchFramework: f, b: b, log: filepath.Join(b.TempDir(), "log")}
	if broker == benchQserver {
		r.server = &harness.Process{T: b, Program: []string{harness.Binary(b)}, Dir: b.TempDir(), Addr: addr}
		r.server.Start()
		r.url, r.drained = "qserver://"+addr, func() bool { return r.server.State(b, "jobs").Items == 0 }
		return r
	}
	var args []string
	if broker == benchRedisAlways {
		args = []string{"--appendonly", "yes", "--appendfsync", "always"}
	}
	r.server = harness.StartRedis(b, addr, b.TempDir(), args...)
	r.url, r.drained = "redis://"+addr, func() bool {
		return strings.HasPrefix(harness.TalkTo(b, "tcp", addr, "EXISTS "+f.redisKeys+"\r\nQUIT\r\n"), ":0\r\n")
	}
	return r
}

// measure adds one round's rates to result, and verifies that each job ran once.
func (r *benchRun) measure(result *benchResult) {
	defer r.server.Kill()
	n := r.jobs()
	single, bulk := r.produce(n)
	kill := r.work(1 + 2*n)
	harness.Eventually(r.b, "the last ack", r.drained)
	kill()
	jobs, times := r.starts()
	slices.Sort(jobs)
	for i, job := range jobs {
		if job != i {
			r.b.Fatalf("%s on %s: job %d did not run exactly once", r.name, r.url, min(i, job))
		}
	}
	result.single = append(result.single, float64(n)/single)
	result.bulk = append(result.bulk, float64(n)/bulk)
	result.worked = append(result.worked, float64(2*n)/(slices.Max(times)-slices.Min(times)))
}

// killWorker kills a worker during a job and starts another. await returns the seconds from the kill to the job's
// second start, or infinity if that takes longer than benchWatch.
func (r *benchRun) killWorker() (await func() float64) {
	r.produce(0)
	kill := r.work(1, "BENCH_HANG=1")
	killed := time.Now()
	kill()
	r.work(0)
	return func() float64 {
		for r.logged() < 2 && time.Since(killed) < *benchWatch {
			time.Sleep(100 * time.Millisecond)
		}
		if _, times := r.starts(); len(times) >= 2 {
			return times[1] - float64(killed.UnixMicro())/1e6
		}
		return math.Inf(1)
	}
}

// produce enqueues job 0 to connect, then n jobs one by one and n in bulk. It returns the seconds for each n.
func (r *benchRun) produce(n int) (single, bulk float64) {
	p := harness.Spawn(r.b, r.command(r.producer, fmt.Sprint("BENCH_JOBS=", n)))
	p.WantExit(0)
	line, _ := p.Line(`"versions"`)
	var report struct {
		Single, Bulk float64
		Versions     string
	}
	if err := json.Unmarshal([]byte(line), &report); err != nil {
		r.b.Fatalf("%s's producer: %v\n%s", r.name, err, p.Output())
	}
	r.versions = report.Versions
	return report.Single, report.Bulk
}

// work starts a worker and waits until the log has that many starts. kill ends the worker with its children.
func (r *benchRun) work(starts int, env ...string) (kill func()) {
	cmd := r.command(r.worker, env...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	p := harness.Spawn(r.b, cmd)
	kill = sync.OnceFunc(func() {
		if !p.Running() {
			r.b.Errorf("%s's worker on %s exited:\n%s", r.name, r.url, p.Output())
			return
		}
		syscall.Kill(-p.Pid, syscall.SIGKILL)
		<-p.Ended
	})
	r.b.Cleanup(kill)
	for seen, progress := 0, time.Now(); seen < starts; time.Sleep(50 * time.Millisecond) {
		if now := r.logged(); now > seen {
			seen, progress = now, time.Now()
		} else if !p.Running() || time.Since(progress) > harness.Timeout {
			r.b.Fatalf("%s on %s ran %d of %d jobs:\n%s", r.name, r.url, seen, starts, p.Output())
		}
	}
	return kill
}

func (r *benchRun) command(args []string, env ...string) *exec.Cmd {
	cmd := r.interpreter(args...)
	cmd.Env = slices.Concat(cmd.Environ(), []string{"BENCH_URL=" + r.url, "BENCH_LOG=" + r.log}, env)
	return cmd
}

func (r *benchRun) logged() int {
	info, err := os.Stat(r.log)
	if err != nil {
		return 0
	}
	return int(info.Size() / benchLine)
}

func (r *benchRun) starts() (jobs []int, times []float64) {
	text, err := os.ReadFile(r.log)
	if err != nil {
		r.b.Fatal(err)
	}
	for line := range strings.Lines(string(text)) {
		var job int
		var at float64
		if _, err := fmt.Sscan(line, &job, &at); err != nil {
			r.b.Fatalf("log line %q: %v", line, err)
		}
		jobs, times = append(jobs, job), append(times, at)
	}
	return jobs, times
}
