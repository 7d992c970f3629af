//go:build e2e

package workers

import (
	"flag"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
)

var (
	benchRounds = flag.Int("frameworks.rounds", 5, "rounds of the framework benchmark")
	benchScale  = flag.Float64("frameworks.scale", 1, "multiplies its number of jobs")
	benchKills  = flag.Int("frameworks.kills", 3, "workers that it kills per framework and broker")
	benchWatch  = flag.Duration("frameworks.watch", 2*time.Minute, "how long it waits for a killed worker's job")
	benchLimit  = flag.Duration("frameworks.limit", 400*time.Second, "it omits rounds that would end later than this")
)

// benchResult holds the samples of one framework on one broker: rates per second, and restart times in seconds.
type benchResult struct{ worked, single, bulk, restart []float64 }

// BenchmarkTargetFrameworks compares Laravel and Celery on qserver and Redis, and prints Markdown tables.
// bench/README.md describes the method.
func BenchmarkTargetFrameworks(b *testing.B) {
	start := time.Now()
	frameworks := benchFrameworks(b)
	results := make([][benchBrokers]benchResult, len(frameworks))

	var collect []func()
	for range *benchKills {
		for i, f := range frameworks {
			for _, broker := range []benchBroker{benchQserver, benchRedis} {
				r, await := &results[i][broker], newBenchRun(b, f, broker).killWorker()
				collect = append(collect, func() { r.restart = append(r.restart, await()) })
			}
		}
	}
	time.Sleep(3 * time.Second) // the last replacement worker is still booting
	order := []benchBroker{benchQserver, benchRedis, benchRedisAlways}
	for round := range max(*benchRounds, 1) {
		began := time.Now()
		fmt.Printf("round %d, at %.0f s\n", round+1, time.Since(start).Seconds())
		for i, f := range frameworks {
			for _, broker := range order {
				newBenchRun(b, f, broker).measure(&results[i][broker])
			}
		}
		slices.Reverse(order)
		if time.Since(start)+time.Since(began) > *benchLimit {
			break
		}
	}
	fmt.Println("waiting for the jobs of the killed workers")
	for _, await := range collect {
		await()
	}
	for i, f := range frameworks {
		f.report(b, results[i])
	}
}

// report prints a framework's tables, and fails the benchmark for each missed target.
func (f *benchFramework) report(b *testing.B, results [benchBrokers]benchResult) {
	ours := results[benchQserver]
	fmt.Printf("\n%s; %d rounds of %d jobs:\n\n", f.versions, len(ours.worked), 2*f.jobs())
	fmt.Println("| broker | jobs worked/s | single enqueues/s | bulk enqueues/s | restart after kill -9, s |\n| --- | ---: | ---: | ---: | ---: |")
	for broker, r := range results {
		restart := strings.ReplaceAll(benchSpread(r.restart, 1), "+Inf", fmt.Sprint(">", benchWatch.Seconds()))
		fmt.Printf("| %s | %s | %s | %s | %s |\n", benchBroker(broker), benchSpread(r.worked, 0), benchSpread(r.single, 0), benchSpread(r.bulk, 0), restart)
	}
	fmt.Println("\n| qserver's | relative to | ratio |\n| --- | --- | ---: |")
	for _, c := range []struct {
		what, baseline string
		of, by         []float64
		target         float64
	}{
		{"jobs worked", benchRedis.String(), ours.worked, results[benchRedis].worked, f.workTarget},
		{"single enqueues", benchRedisAlways.String(), ours.single, results[benchRedisAlways].single, 1},
		{"bulk enqueues", "its single enqueues", ours.bulk, ours.single, 5},
	} {
		ratios := benchRatios(c.of, c.by)
		fmt.Printf("| %s | %s | %s |\n", c.what, c.baseline, benchSpread(ratios, 2))
		if got := benchMedian(ratios); got < c.target {
			b.Errorf("%s: %s are %.2f times %s, want at least %v", f.name, c.what, got, c.baseline, c.target)
		}
	}
}

func benchMedian(samples []float64) float64 {
	s := slices.Sorted(slices.Values(samples))
	return (s[len(s)/2] + s[(len(s)-1)/2]) / 2
}

// benchSpread formats the median and, unless all samples are equal, the range.
func benchSpread(samples []float64, decimals int) string {
	if len(samples) == 0 {
		return "not measured"
	}
	text := fmt.Sprintf("%.*f", decimals, benchMedian(samples))
	if low, high := slices.Min(samples), slices.Max(samples); low < high {
		text += fmt.Sprintf(" (%.*f..%.*f)", decimals, low, decimals, high)
	}
	return text
}

// benchRatios divides the samples of each round.
func benchRatios(of, by []float64) (ratios []float64) {
	for round := range of {
		ratios = append(ratios, of[round]/by[round])
	}
	return ratios
}
