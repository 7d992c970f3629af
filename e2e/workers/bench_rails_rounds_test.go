//go:build e2e

package workers

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"
	"syscall"
)

// These name measures in the tables, and in railsBackend.samples. All but railsObjects are rates per second.
const (
	railsSingle  = "`perform_later`"
	railsBulk    = "`perform_all_later`"
	railsObjects = "objects per no-op job"
	railsIOBound = "I/O-bound jobs" // the highest rate, if a ramp has found it
)

// railsWarmUp is the number of jobs that are not timed, at the start of an enqueue or a backlog.
const railsWarmUp = 10

// railsShortJobs are the job classes of a round, each with the measure of the rate at which it is worked.
var railsShortJobs = []struct{ class, measure string }{
	{"NoopJob", "no-op jobs"}, {"LogJob", "jobs that log"}, {"WaitJob", "jobs with 2 ms of I/O"},
}

func railsRoundMeasures() (measures []string) {
	for _, job := range railsShortJobs {
		measures = append(measures, job.measure)
	}
	return append(measures, railsSingle, railsBulk, railsObjects)
}

// runRounds measures short jobs, and prints a table. Booting Rails takes longer than a round, so each backend keeps one worker,
// which is suspended except while it drains the queue.
func (r *railsBench) runRounds(out io.Writer, backends []*railsBackend, place string) {
	for _, k := range backends {
		threads := r.roundThreads
		if k.adapter == "delayed_job" {
			threads = 1
		}
		k.startWorkers(1, threads)
	}
	for _, k := range backends {
		k.enqueue("single", "NoopJob", 0, railsWarmUp)
		k.enqueue("bulk", "NoopJob", railsWarmUp, railsWarmUp)
		k.drain(2 * railsWarmUp)
	}

	order := slices.Clone(backends)
	for round := range r.rounds {
		r.progress("round %d of short jobs %s", round+1, place)
		r.runRound(order)
		slices.Reverse(order)
	}

	measures := railsRoundMeasures()
	fmt.Fprintf(out, "\nJobs per second %s, and objects, in %d rounds:\n\n", place, r.rounds)
	fmt.Fprintf(out, "| backend | %s |\n| --- |%s\n", strings.Join(measures, " | "), strings.Repeat(" ---: |", len(measures)))
	for _, k := range backends {
		fmt.Fprintf(out, "| %s |", k.name)
		for _, measure := range measures {
			fmt.Fprintf(out, " %s |", benchSpread(k.samples[measure], 0))
		}
		fmt.Fprintln(out)
	}
}

// runRound adds one sample of each measure. The backends take turns at every step, so that a change in the machine's speed affects
// them alike.
func (r *railsBench) runRound(backends []*railsBackend) {
	scaled := func(size int) int { return int(r.scale * float64(size)) }
	bulkSeconds := map[*railsBackend]float64{}

	for _, job := range railsShortJobs {
		isNoop := job.class == "NoopJob"
		for _, k := range backends {
			n := railsWarmUp
			k.enqueue("bulk", job.class, 0, n)
			if isNoop {
				k.record(railsSingle, float64(scaled(k.size))/k.enqueue("single", job.class, n, scaled(k.size)))
				n += scaled(k.size)
			}
			bulkSeconds[k] += k.enqueue("bulk", job.class, n, scaled(k.bulkSize))
			n += scaled(k.bulkSize)

			timed := k.drain(n)[railsWarmUp:]
			first, last := timed[0], timed[len(timed)-1]
			intervals := float64(len(timed) - 1)
			k.record(job.measure, intervals/(last.started-first.started))
			if isNoop {
				k.record(railsObjects, float64(last.objects-first.objects)/intervals)
			}
		}
	}

	for _, k := range backends {
		k.record(railsBulk, float64(len(railsShortJobs)*scaled(k.bulkSize))/bulkSeconds[k])
	}
}

func (k *railsBackend) record(measure string, sample float64) {
	k.samples[measure] = append(k.samples[measure], sample)
}

// enqueue calls the producer's method single or bulk.
func (k *railsBackend) enqueue(method, class string, first, count int) (seconds float64) {
	k.call(&seconds, method, class, first, count)
	return seconds
}

// drain lets the workers run the jobs 0 to n-1, and suspends them again. It returns the jobs in the order of their starts.
func (k *railsBackend) drain(n int) []railsJob {
	k.signalWorkers(syscall.SIGCONT)
	jobs := k.finish(n)
	k.signalWorkers(syscall.SIGSTOP)

	slices.SortFunc(jobs, func(a, b railsJob) int { return cmp.Compare(a.started, b.started) })
	return jobs
}
