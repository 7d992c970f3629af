//go:build e2e

package workers

import (
	"flag"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"testing"
	"time"
)

const allRailsBackends = "qserver,qserver-wildcard,sidekiq,sidekiq-always,solid_queue,delayed_job"

const minRailsScale = 0.02

var (
	railsKeys      = flag.String("rails.backends", allRailsBackends, "backends of the Rails benchmark")
	railsRounds    = flag.Int("rails.rounds", 5, "its rounds of no-op jobs; 0 omits them")
	railsScale     = flag.Float64("rails.scale", 1, "multiplies the jobs of each round")
	railsSteps     = flag.Int("rails.steps", 50, "the most rates that it tries with I/O-bound and mixed jobs; 0 omits them")
	railsStep      = flag.Duration("rails.step", 4*time.Second, "how long it holds each rate")
	railsProcesses = flag.Int("rails.processes", 2, "worker processes for those jobs")
	railsThreads   = flag.Int("rails.threads", 16, "threads of each process")
	railsRows      = flag.Int("rails.rows", 1_000_000, "rows of its large argument; 0 omits it")
)

// railsBench compares ActiveJob backends. bench/README.md describes the method.
type railsBench struct {
	rounds, steps, rows int
	processes, threads  int
	step                time.Duration
	scale               float64 // multiplies the jobs of a round
	progress            func(format string, args ...any)

	backends []*railsBackend
	missing  []string
}

// BenchmarkTargetRails prints Markdown tables, and fails for each missed target.
func BenchmarkTargetRails(b *testing.B) {
	start := time.Now()
	r := &railsBench{rounds: *railsRounds, steps: *railsSteps, rows: *railsRows, processes: *railsProcesses, threads: *railsThreads,
		step: *railsStep, scale: *railsScale}
	if r.processes < 1 || r.threads < 1 || r.step <= 0 {
		b.Fatal("expected positive values for -rails.processes, -rails.threads and -rails.step")
	}
	if r.scale < minRailsScale {
		b.Fatalf("expected at least %v for -rails.scale, or a round has too few jobs to time", minRailsScale)
	}
	r.progress = func(format string, args ...any) {
		fmt.Fprintf(os.Stderr, "%3.0f s: %s\n", time.Since(start).Seconds(), fmt.Sprintf(format, args...))
	}
	var tables strings.Builder // also printed if a later part fails
	var misses []string
	b.Cleanup(func() { // after those of the processes, which would add their output to a failure
		fmt.Print(tables.String())
		for _, miss := range misses {
			b.Error(miss)
		}
	})
	misses = r.run(b, &tables, *railsKeys)
}

// TestRailsBenchmark runs every part of the benchmark briefly, on the backends that Debian has.
func TestRailsBenchmark(t *testing.T) {
	t.Parallel()
	r := &railsBench{rounds: 1, steps: 1, rows: 100, processes: 1, threads: 2, step: 100 * time.Millisecond,
		scale: minRailsScale, progress: t.Logf}
	var out strings.Builder
	r.run(t, &out, "qserver-wildcard,sidekiq-always,delayed_job")
	tables := out.String()
	if len(r.missing) > 0 {
		t.Skipf("scripts/install-test-tools installs what is missing: %s", strings.Join(r.missing, ", "))
	}
	for _, k := range r.backends {
		if rows := strings.Count(tables, "\n| "+k.name+" |"); rows != 3 || strings.Contains(tables, "Inf") || strings.Contains(tables, "NaN") {
			t.Errorf("%s has %d rows, want one with numbers in each of three tables:\n%s", k.name, rows, tables)
		}
	}
	if !strings.Contains(tables, "| no-op jobs worked | qserver") {
		t.Errorf("the ratios are missing:\n%s", tables)
	}
}

func (r *railsBench) run(t testing.TB, out io.Writer, keys string) (misses []string) {
	site := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { time.Sleep(railsSiteDelay) }))
	t.Cleanup(site.Close)
	r.backends, r.missing = startRailsBackends(t, strings.Split(keys, ","), site.URL)
	var versions []string
	for _, k := range r.backends {
		versions = append(versions, k.versions)
	}
	fmt.Fprintf(out, "\n%s.\n", strings.Join(slices.Compact(versions), "; "))
	if len(r.missing) > 0 {
		fmt.Fprintf(out, "Not measured: %s.\n", strings.Join(r.missing, "; "))
	}
	if r.rounds > 0 {
		r.noopRounds()
		r.reportRounds(out)
	}
	if r.steps > 0 {
		r.ramps(out)
	}
	misses = r.reportRatios(out)
	if r.rows > 0 { // last, because these jobs stay in the queues
		r.payloads(out)
	}
	return misses
}

func (r *railsBench) noopRounds() {
	order := slices.Clone(r.backends)
	for round := range r.rounds {
		r.progress("round %d of no-op jobs", round+1)
		for _, k := range order {
			k.noopRound(r.scale)
		}
		slices.Reverse(order)
	}
}

// noopRound fills the queue while no worker runs, and then drains it with a new worker.
func (k *railsBackend) noopRound(scale float64) {
	const warmUp = 10
	n := 0
	enqueue := func(method string, count int) (rate float64) {
		var seconds float64
		k.call(&seconds, method, n, count)
		n += count
		return float64(count) / seconds
	}
	enqueue("single", warmUp)
	enqueue("bulk", warmUp)
	k.single = append(k.single, enqueue("single", int(scale*float64(k.size))))
	k.bulk = append(k.bulk, enqueue("bulk", int(scale*float64(k.bulkSize))))
	threads := 10
	if k.adapter == "delayed_job" {
		threads = 1
	}
	k.startWorkers(1, threads)
	var starts []float64
	for _, job := range k.finish(n) {
		starts = append(starts, job.started)
	}
	k.killWorkers()
	slices.Sort(starts)
	starts = starts[2*warmUp:]
	k.worked = append(k.worked, float64(len(starts)-1)/(starts[len(starts)-1]-starts[0]))
}

func (r *railsBench) reportRounds(out io.Writer) {
	fmt.Fprintf(out, "\nNo-op jobs per second, %d rounds:\n\n", r.rounds)
	fmt.Fprintln(out, "| backend | worked | `perform_later` | `perform_all_later` |\n| --- | ---: | ---: | ---: |")
	for _, k := range r.backends {
		fmt.Fprintf(out, "| %s | %s | %s | %s |\n", k.name, benchSpread(k.worked, 0), benchSpread(k.single, 0), benchSpread(k.bulk, 0))
	}
}

// reportRatios compares qserver with Sidekiq at the same durability. The target of each ratio is 1.
func (r *railsBench) reportRatios(out io.Writer) (misses []string) {
	i := slices.IndexFunc(r.backends, func(k *railsBackend) bool { return k.key == "sidekiq-always" })
	if i < 0 {
		return nil
	}
	theirs := r.backends[i]
	header := fmt.Sprintf("\nRelative to %s, with a target of 1:\n\n| rate | backend | ratio |\n| --- | --- | ---: |\n", theirs.name)
	for _, c := range []struct {
		what  string
		rates func(*railsBackend) []float64
	}{
		{"no-op jobs worked", func(k *railsBackend) []float64 { return k.worked }},
		{"I/O-bound jobs", func(k *railsBackend) []float64 { return k.ioBound }},
		{"`perform_later`", func(k *railsBackend) []float64 { return k.single }},
		{"`perform_all_later`", func(k *railsBackend) []float64 { return k.bulk }},
	} {
		for _, ours := range r.backends {
			if ours.adapter != "qserver" || len(c.rates(ours)) == 0 || len(c.rates(theirs)) == 0 {
				continue
			}
			var ratios []float64
			for round, rate := range c.rates(ours) {
				ratios = append(ratios, rate/c.rates(theirs)[round])
			}
			fmt.Fprintf(out, "%s| %s | %s | %s |\n", header, c.what, ours.name, benchSpread(ratios, 2))
			header = ""
			if got := benchMedian(ratios); got < 1 {
				misses = append(misses, fmt.Sprintf("%s, %s: %.2f times %s, want at least 1", ours.name, c.what, got, theirs.name))
			}
		}
	}
	return misses
}

func (r *railsBench) payloads(out io.Writer) {
	fmt.Fprintf(out, "\nSeconds for `perform_later` with %d rows:\n\n", r.rows)
	fmt.Fprintln(out, "| backend | as an array | as one JSON string |\n| --- | ---: | ---: |")
	for _, k := range r.backends {
		r.progress("%s, %d rows", k.name, r.rows)
		var seconds [2]float64
		var stored int
		k.call(&seconds, "payload", r.rows)
		if k.call(&stored, "pending"); stored != len(seconds) {
			k.t.Fatalf("%s stored %d of %d large jobs", k.name, stored, len(seconds))
		}
		fmt.Fprintf(out, "| %s | %.2f | %.2f |\n", k.name, seconds[0], seconds[1])
	}
}
