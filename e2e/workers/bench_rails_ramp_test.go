//go:build e2e

package workers

import (
	"fmt"
	"io"
	"slices"
	"strconv"
	"syscall"
	"time"
)

const (
	railsDelayLimit = time.Second
	railsSiteDelay  = 20 * time.Millisecond // of the HTTP server that the jobs call
	railsProbes     = 4                     // a probe has this fraction of a step's length, and of its delay limit
)

// railsWorkloads are the job classes of the ramps. A ramp starts at its increment, in jobs per second. Delays are
// compared at that rate, so it must overload no backend.
var railsWorkloads = []struct {
	name, class string
	increment   int
}{{"I/O-bound", "IoJob", 50}, {"mixed", "MixedJob", 25}}

// railsRamp is the result of one workload on one backend.
type railsRamp struct {
	p50, p99 time.Duration // the delay at the first rate
	passed   int           // the highest rate within railsDelayLimit
	failed   bool          // at the next rate
}

// ramps raises the rate of each workload until every backend has failed, and prints a table. Backends take turns at each rate. The
// workers of the others are suspended meanwhile, because polling takes CPU time.
func (r *railsBench) ramps(out io.Writer) {
	for _, k := range r.backends {
		k.startWorkers(r.processes, r.threads)
	}
	for _, k := range r.backends {
		r.warmUp(k)
		k.signalWorkers(syscall.SIGSTOP)
	}
	results := make([][]railsRamp, len(r.backends))
	for w, load := range railsWorkloads {
		for step := 1; step <= r.steps; step++ {
			for i, k := range r.backends {
				if step == 1 {
					results[i] = append(results[i], railsRamp{})
				}
				if ramp := &results[i][w]; !ramp.failed {
					r.tryRate(k, ramp, load.class, step*load.increment)
				}
			}
		}
	}
	fmt.Fprintf(out, "\n%d processes of %d threads, steps of %v:\n\n| backend |", r.processes, r.threads, r.step)
	for _, load := range railsWorkloads {
		fmt.Fprintf(out, " %s jobs/s | p50, p99 delay at %d/s, ms |", load.name, load.increment)
	}
	fmt.Fprintln(out, "\n| --- | ---: | ---: | ---: | ---: |")
	for i, k := range r.backends {
		k.killWorkers()
		fmt.Fprintf(out, "| %s |", k.name)
		for w, ramp := range results[i] {
			rate := strconv.Itoa(ramp.passed)
			if ramp.passed == 0 {
				rate = fmt.Sprint("under ", railsWorkloads[w].increment)
			} else if !ramp.failed {
				rate = "at least " + rate
			} else if railsWorkloads[w].class == "IoJob" {
				k.samples[railsIOBound] = []float64{float64(ramp.passed)}
			}
			fmt.Fprintf(out, " %s | %.1f, %.1f |", rate, 1000*ramp.p50.Seconds(), 1000*ramp.p99.Seconds())
		}
		fmt.Fprintln(out)
	}
}

// warmUp runs jobs until each worker process has had one. delayed_job has more processes, but forks them all at once.
func (r *railsBench) warmUp(k *railsBackend) {
	pids := map[int]bool{}
	for start := time.Now(); len(pids) < r.processes; {
		if time.Since(start) > 2*time.Minute {
			k.t.Fatalf("%s: only %d of %d processes run jobs", k.name, len(pids), r.processes)
		}
		for _, job := range k.pace("MixedJob", 500, 2*r.processes*r.threads) {
			pids[job.pid] = true
		}
	}
	k.pace("IoJob", 200, 6*r.processes*r.threads) // threads open their connections on first use
}

// tryRate runs one step of a ramp. A backlog grows steadily, so a short probe that stays within its part of the limit passes the step.
func (r *railsBench) tryRate(k *railsBackend, ramp *railsRamp, class string, rate int) {
	k.signalWorkers(syscall.SIGCONT)
	defer k.signalWorkers(syscall.SIGSTOP)
	delays := func(length time.Duration) (p50, p99 time.Duration) {
		var all []time.Duration
		for _, job := range k.pace(class, rate, max(1, int(float64(rate)*length.Seconds()))) {
			all = append(all, time.Duration((job.started-job.due)*float64(time.Second)))
		}
		slices.Sort(all)
		p50, p99 = all[len(all)/2], all[len(all)*99/100]
		r.progress("%s, %s at %d/s for %v: p99 %v", k.name, class, rate, length, p99.Round(time.Millisecond))
		return p50, p99
	}
	var p99 time.Duration
	if ramp.passed == 0 {
		ramp.p50, ramp.p99 = delays(r.step)
		p99 = ramp.p99
	} else if _, p99 = delays(r.step / railsProbes); p99 > railsDelayLimit/railsProbes {
		_, p99 = delays(r.step)
	}
	if ramp.failed = p99 > railsDelayLimit; !ramp.failed {
		ramp.passed = rate
	}
}

// pace enqueues n jobs at a steady rate, and returns them once they have run.
func (k *railsBackend) pace(class string, rate, n int) []railsJob {
	k.call(new(any), "pace", class, rate, n)
	return k.finish(n)
}
