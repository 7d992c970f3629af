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

	"qserver/e2e/support/testmode"
)

const allRailsBackends = "qserver,qserver-wildcard,sidekiq,sidekiq-always,solid_queue,delayed_job"

// railsRival is the backend that qserver's targets refer to.
const railsRival = "sidekiq-always"

const minRailsScale = 0.02

var (
	railsKeys      = flag.String("rails.backends", allRailsBackends, "backends of the Rails benchmark")
	railsRounds    = flag.Int("rails.rounds", 7, "its rounds of short jobs; 0 omits them")
	railsDistance  = flag.Duration("rails.distance", time.Millisecond, "it repeats those rounds with the servers this far away; 0 omits that")
	railsApart     = flag.Bool("rails.apart", false, "gives Ruby one core and the servers another; omits -rails.steps")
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
	roundThreads        int // of the worker that runs short jobs
	step, distance      time.Duration
	scale               float64 // multiplies the jobs of a round
	progress            func(format string, args ...any)

	backends []*railsBackend
	missing  []string
}

// BenchmarkTargetRails prints Markdown tables, and fails for each missed target.
func BenchmarkTargetRails(b *testing.B) {
	start := time.Now()
	r := &railsBench{rounds: *railsRounds, steps: *railsSteps, rows: *railsRows, processes: *railsProcesses, threads: *railsThreads,
		roundThreads: 10, step: *railsStep, distance: *railsDistance, scale: *railsScale}
	if r.processes < 1 || r.threads < 1 || r.step <= 0 {
		b.Fatal("expected positive values for -rails.processes, -rails.threads and -rails.step")
	}
	if r.scale < minRailsScale {
		b.Fatalf("expected at least %v for -rails.scale, or a round has too few jobs to time", minRailsScale)
	}
	if *railsApart {
		separateCores(b)
		r.steps = 0 // their worker processes need more than one core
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

// TestRailsBenchmark runs every part of the benchmark briefly on loopback, on the backends that Debian has. With one thread, a
// single worker serves all parts, which saves booting Rails again.
func TestRailsBenchmark(t *testing.T) {
	t.Parallel()
	r := &railsBench{rounds: 1, steps: 1, rows: 100, processes: 1, threads: 1, roundThreads: 1, step: 100 * time.Millisecond,
		scale: minRailsScale, progress: t.Logf}
	var out strings.Builder
	r.run(t, &out, "qserver-wildcard,sidekiq-always,delayed_job")
	tables := out.String()
	if len(r.missing) > 0 {
		testmode.Missing(t, "scripts/install-test-tools installs what is missing: %s", strings.Join(r.missing, ", "))
	}
	for _, k := range r.backends {
		if rows := strings.Count(tables, "\n| "+k.name+" |"); rows != 3 || strings.Contains(tables, "Inf") || strings.Contains(tables, "NaN") {
			t.Errorf("%s has %d rows, want one with numbers in each of three tables:\n%s", k.name, rows, tables)
		}
	}
	for _, measure := range []string{"no-op jobs", "jobs that log", "jobs with 2 ms of I/O", "objects per no-op job"} {
		if !strings.Contains(tables, "| "+measure+" | qserver") {
			t.Errorf("the ratio of %s is missing:\n%s", measure, tables)
		}
	}
}

func (r *railsBench) run(t testing.TB, out io.Writer, keys string) (misses []string) {
	site := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { time.Sleep(railsSiteDelay) }))
	t.Cleanup(site.Close)
	r.backends, r.missing = startRailsBackends(t, strings.Split(keys, ","), site.URL, 0)
	var versions []string
	for _, k := range r.backends {
		versions = append(versions, k.versions)
	}
	fmt.Fprintf(out, "\n%s.\n", strings.Join(slices.Compact(versions), "; "))
	if len(r.missing) > 0 {
		fmt.Fprintf(out, "Not measured: %s.\n", strings.Join(r.missing, "; "))
	}
	if r.rounds > 0 {
		r.runRounds(out, r.backends, "on loopback")
	}
	if r.steps > 0 {
		r.ramps(out)
	}
	misses = reportRailsRatios(out, r.backends, "on loopback")
	for _, k := range r.backends {
		k.killWorkers()
	}
	if r.rows > 0 { // last, because these jobs stay in the queues
		r.payloads(out)
	}

	if r.rounds > 0 && r.distance > 0 {
		misses = append(misses, r.compareAtDistance(t, out, site.URL)...)
	}
	return misses
}

// compareAtDistance repeats the rounds for qserver and its rival, on new servers behind a delaying proxy.
func (r *railsBench) compareAtDistance(t testing.TB, out io.Writer, site string) (misses []string) {
	var keys []string
	for _, k := range r.backends {
		if k.key == "qserver" || k.key == railsRival {
			keys = append(keys, k.key)
		}
	}
	if len(keys) == 0 {
		return nil
	}

	backends, _ := startRailsBackends(t, keys, site, r.distance)
	place := fmt.Sprint(r.distance, " away")
	r.runRounds(out, backends, place)
	return reportRailsRatios(out, backends, place)
}

// reportRailsRatios compares qserver with Sidekiq at the same durability. Rates must be at least Sidekiq's, and objects at most.
func reportRailsRatios(out io.Writer, backends []*railsBackend, place string) (misses []string) {
	i := slices.IndexFunc(backends, func(k *railsBackend) bool { return k.key == railsRival })
	if i < 0 {
		return nil
	}
	theirs := backends[i]

	header := fmt.Sprintf("\nRelative to %s, %s, with a target of 1:\n\n", theirs.name, place)
	header += "| measure | backend | ratio |\n| --- | --- | ---: |\n"
	for _, measure := range append(railsRoundMeasures(), railsIOBound) {
		for _, ours := range backends {
			if ours.adapter != "qserver" || len(ours.samples[measure]) == 0 || len(theirs.samples[measure]) == 0 {
				continue
			}

			ratios := benchRatios(ours.samples[measure], theirs.samples[measure])
			fmt.Fprintf(out, "%s| %s | %s | %s |\n", header, measure, ours.name, benchSpread(ratios, 2))
			header = ""

			got := benchMedian(ratios)
			missed, want := got < 1, "at least"
			if measure == railsObjects {
				missed, want = got > 1, "at most"
			}
			if missed {
				misses = append(misses, fmt.Sprintf("%s %s, %s: %.2f times %s, want %s 1", ours.name, place, measure, got, theirs.name, want))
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
