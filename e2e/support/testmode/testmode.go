// Package testmode adapts a test to the way it is run. [Size] scales it, [NeedFull] leaves it to the release, [Seed] makes it
// repeatable, and [Missing] reports what the machine lacks.
package testmode

import (
	"flag"
	"os"
	"sync/atomic"
	"testing"
	"time"
)

const fullVariable = "QSERVER_TEST_FULL"

// Full reports whether the tests run at full size, as they do before a release and in benchmarks.
func Full() bool {
	return os.Getenv(fullVariable) != "" || flag.Lookup("test.bench").Value.String() != ""
}

// NeedFull skips a test unless the run is [Full]. It is for a test that is slow, or that repeats another one with a different
// version or backend.
func NeedFull(t testing.TB) {
	t.Helper()
	if !Full() {
		t.Skipf("set %s=1 to run this test", fullVariable)
	}
}

// Reduced reports whether simulations should run fewer rounds on less data. Even in a [Full] run, they do so under the race
// detector and in a test that has called [Shrink].
func Reduced() bool { return !Full() || Race || shrunk.Load() }

// Shrink gives simulations their reduced size until t ends. No other test may run meanwhile.
func Shrink(t *testing.T) {
	shrunk.Store(true)
	t.Cleanup(func() { shrunk.Store(false) })
}

var shrunk atomic.Bool

// Size returns reduced if [Reduced] is true, and full otherwise.
func Size[T any](full, reduced T) T {
	if Reduced() {
		return reduced
	}
	return full
}

// Target fails a benchmark if took exceeds limit. It does nothing in a test, which must pass on a loaded machine,
// so a test and a BenchmarkTarget function can share one scenario.
func Target(tb testing.TB, what string, took, limit time.Duration) {
	tb.Helper()
	if _, isBenchmark := tb.(*testing.B); isBenchmark && took > limit {
		tb.Errorf("%s took %v, want at most %v", what, took, limit)
	}
}
