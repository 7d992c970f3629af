//go:build e2e

package workers

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
)

var pythonRounds = flag.Int("python.rounds", 9, "rounds of each row of the Python workers' benchmark")

// BenchmarkTargetPythonWorkers times the step from the start of one no-op job to that of the next, in Python's worker
// and Celery's, with this package and that of the previous release.
func BenchmarkTargetPythonWorkers(b *testing.B) {
	scripts, err := filepath.Abs("testdata/bench")
	if err != nil {
		b.Fatal(err)
	}
	python, celery := filepath.Join(scripts, "python_bench.py"), filepath.Join(scripts, "celery_bench.py")

	fmt.Println("\n| worker | jobs | step, ms | previous release, ms | relative rate |\n| --- | --- | ---: | ---: | ---: |")
	for _, row := range []struct {
		benchFramework
		limitedStep float64 // the target, in ms
		quantile    float64 // of the steps, that must meet it
	}{
		{benchFramework{name: "Python", size: 3000, worker: []string{python, python, "jobs"}}, 0.5, 0.25},
		{benchFramework{
			name: "Celery", size: 1000, producer: []string{celery},
			worker: []string{celery, "worker", "--concurrency=2", "--without-mingle", "--without-gossip", "--without-heartbeat"},
		}, 1.5, 0.5},
	} {
		ours := startPythonBench(b, row.benchFramework, "../..")
		old := startPythonBench(b, row.benchFramework, harness.ReleaseSource(b, harness.PreviousRelease()))

		for _, shape := range []struct {
			name, options string
			maxReserved   any
		}{{"plain", "", nil}, {"ordered", "/group=g/group_limit=ordered", nil}, {"`max_reserved=1`", "", 1}} {
			limited := shape.name != "plain"
			steps := map[*pythonBench][]float64{}
			order := []*pythonBench{ours, old}
			for range *pythonRounds {
				for _, run := range order {
					run.server.API(b, "PATCH queues/jobs/settings", map[string]any{"max_reserved": shape.maxReserved})
					if limited {
						steps[run] = append(steps[run], stepAt(run.drain(30, shape.options), row.quantile))
					} else {
						steps[run] = append(steps[run], meanStep(run.drain(row.size, shape.options)))
					}
				}
				slices.Reverse(order)
			}

			ratios := benchRatios(steps[old], steps[ours])
			fmt.Printf("| %s | %s | %s | %s | %s |\n", row.name, shape.name,
				benchSpread(steps[ours], 2), benchSpread(steps[old], 2), benchSpread(ratios, 2))
			if got := benchMedian(steps[ours]); limited && got > row.limitedStep {
				b.Errorf("%s, %s: a step takes %.2f ms, want at most %v", row.name, shape.name, got, row.limitedStep)
			}
		}
	}
}

// pythonBench is a running worker with a server of its own.
type pythonBench struct {
	*benchRun
	body string // of a job
}

// startPythonBench runs f with the package of a source tree.
func startPythonBench(b *testing.B, f benchFramework, tree string) *pythonBench {
	source, err := filepath.Abs(filepath.Join(tree, "clients", "python"))
	if err != nil {
		b.Fatal(err)
	}
	server := harness.StartProgram(b, harness.Binary(b), "-sync", "never")
	url := "qserver://" + server.Addr
	f.interpreter = func(args ...string) *exec.Cmd {
		cmd := pythonCommand(b, harness.Newest, url, args...)
		cmd.Env = append(cmd.Env, "PYTHONPATH="+source)
		return cmd
	}
	run := &pythonBench{body: "x", benchRun: &benchRun{
		benchFramework: &f, b: b, server: server, url: url, log: filepath.Join(b.TempDir(), "log"),
		drained: func() bool { return server.State(b, "jobs").Items == 0 },
	}}

	if f.producer != nil {
		run.produce(0)
		conn := server.Connect(b)
		defer conn.Close()
		run.body, _ = conn.Take("jobs")
		conn.Do("delete jobs\r\n", "DELETED")
	}
	run.work(0)
	run.drain(100, "") // waits for the worker, and warms it up
	return run
}

// drain has the worker run n jobs, and returns the times of their starts in order. A delay makes them a backlog.
func (p *pythonBench) drain(n int, options string) []float64 {
	if err := os.WriteFile(p.log, nil, 0o600); err != nil {
		p.b.Fatal(err)
	}
	set := fmt.Sprintf("set jobs/delay=50ms%s 0 0 %d noreply\r\n%s\r\n", options, len(p.body), p.body)
	p.server.Talk(p.b, strings.Repeat(set, n)+"version\r\nquit\r\n")
	harness.Eventually(p.b, "the last ack", p.drained)

	_, starts := p.starts()
	if len(starts) != n {
		p.b.Fatalf("%s ran %d jobs, want %d", p.name, len(starts), n)
	}
	slices.Sort(starts)
	return starts
}

// meanStep returns the mean time between the starts, in ms.
func meanStep(starts []float64) float64 {
	return 1000 * (starts[len(starts)-1] - starts[0]) / float64(len(starts)-1)
}

// stepAt returns a quantile of the times between the starts, in ms.
func stepAt(starts []float64, quantile float64) float64 {
	var steps []float64
	for i, start := range starts[1:] {
		steps = append(steps, 1000*(start-starts[i]))
	}
	slices.Sort(steps)
	return steps[int(quantile*float64(len(steps)))]
}
