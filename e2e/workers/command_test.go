//go:build e2e

package workers

import (
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

// commandSubject is qserver work. It has no producer of its own, so it borrows that of the Go package.
var commandSubject = subject{
	name: "command",
	worker: func(t *testing.T, o workerOptions) *exec.Cmd {
		return exec.Command(harness.Binary(t), "work", strings.Join(o.queues, ","),
			"-url", o.url,
			"-concurrency", fmt.Sprint(max(o.concurrency, 1)),
			"-lease", fmt.Sprint(o.lease, "s"),
			"-timeout", fmt.Sprint(o.timeout, "s"),
			"-retry-later", laterDelay+"s",
			"--", goApp(t), "handle")
	},
	producer: goProducer,
}

// commandScenarios are those in which the command, its processes or its flags matter. The others exercise only the Go package.
var commandScenarios = []string{
	"ack after the job", "failing jobs", "longer than the lease", "timeout", "queue backoff", "concurrency", "queue order",
	"SIGTERM in a job", "SIGTERM to the group", "SIGTERM in a get", "SIGKILL", "crash beside other jobs",
	"ack: one round trip per job", "ack: SIGTERM before the next job",
	"cluster", "leader: found and followed", "wrong credentials", "stale node", "bodies and queue names",
	"batch: canceled", "batch: callback waits", "outcomes and start line",
	"part: a job signals itself", "part: process killed before a job", "part: process stopped before a job", "part: password revoked in a job",
}

func TestCommandConformance(t *testing.T) {
	t.Parallel()
	testScenarios(t, commandSubject, commandScenarios...)
}

// testScenarios runs part of the conformance suite, for a subject that is not registered.
func testScenarios(t *testing.T, s subject, names ...string) {
	for _, name := range names {
		i := slices.IndexFunc(scenarios, func(row scenario) bool { return row.name == name })
		if i < 0 {
			t.Fatalf("there is no scenario %q", name)
		}
		t.Run(name, func(t *testing.T) { scenarios[i].test(t, s, nil) })
	}
}

// BenchmarkTargetWork compares the time per job of qserver work with that of a shell loop that only starts the same command.
func BenchmarkTargetWork(b *testing.B) {
	const jobs, rounds = 1000, 7
	server := harness.StartProgram(b, harness.Binary(b))
	timeLoop := func(shell string, command []string) time.Duration {
		loop := fmt.Sprintf(`i=0; while [ $i -lt %d ]; do "$@"; i=$((i+1)); done`, jobs)
		start := time.Now()
		if err := exec.Command(shell, append([]string{"-ec", loop, shell}, command...)...).Run(); err != nil {
			b.Fatal(err)
		}
		return time.Since(start) / jobs
	}
	timeWorker := func(command []string) time.Duration {
		harness.PipeTo(b, strings.Repeat(strings.Repeat("x", 200)+"\n", jobs), "put", "jobs", "-lines", "-admin", server.HTTP)
		start := time.Now()
		worker := harness.Spawn(b, exec.Command(harness.Binary(b), append([]string{"work", "jobs", "-url", server.Addr, "--"}, command...)...))
		defer worker.Stop()
		for worker.Running() && server.State(b, "jobs").Items > 0 {
			time.Sleep(10 * time.Millisecond)
		}
		return time.Since(start) / jobs
	}
	median := func(times []time.Duration) time.Duration {
		slices.Sort(times)
		return times[len(times)/2].Round(time.Microsecond)
	}

	fmt.Println("| command | `qserver work` | bash loop | sh loop |\n| --- | ---: | ---: | ---: |")
	for _, command := range [][]string{{"/usr/bin/true"}, {"/bin/sh", "-c", "cat >/dev/null"}} {
		var worker, bash, sh []time.Duration
		for range rounds {
			worker = append(worker, timeWorker(command))
			bash = append(bash, timeLoop("bash", command))
			sh = append(sh, timeLoop("sh", command))
		}
		fmt.Printf("| `%s` | %v | %v | %v |\n", strings.Join(command, " "), median(worker), median(bash), median(sh))
		testmode.Target(b, "a job of "+command[0], median(worker), median(bash)*3/2)
	}
}
