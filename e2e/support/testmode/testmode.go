// Package testmode adapts a test to the way it is run. [Size] scales a simulation, [Seed] makes it repeatable,
// [Integration] declares external dependencies, and [Divide] assigns a subtest to CI or to the matrix.
package testmode

import (
	"flag"
	"fmt"
	"os"
	"runtime/debug"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// The levels say how much of the tests runs. They are the values of levelVariable.
const (
	levelVariable = "QSERVER_TEST_LEVEL"

	levelShort       = "short"       // the tests that need only Go, at reduced size
	levelAll         = "all"         // those at normal size
	levelIntegration = "integration" // also the tests that need root or another program
)

// level returns the level of this run. The default is levelShort, except for end-to-end tests, benchmarks and the
// matrix, which run only on request. Go's test cache notices the variable only because each call reads it.
func level() string {
	if testing.Short() {
		return levelShort
	}

	switch value := os.Getenv(levelVariable); value {
	case levelShort, levelAll, levelIntegration:
		return value
	case "":
		if isEndToEnd() || Matrix() || flag.Lookup("test.bench").Value.String() != "" {
			return levelIntegration
		}
		if os.Getenv(seedVariable) != "" { // at another size, the seed would take another course
			return levelAll
		}
		return levelShort
	default:
		panic(fmt.Sprintf("%s is %q: set it to short, all or integration, or unset it", levelVariable, value))
	}
}

var isEndToEnd = sync.OnceValue(func() bool {
	build, _ := debug.ReadBuildInfo()
	return strings.HasPrefix(build.Path, "qserver/e2e/") && !strings.HasPrefix(build.Path, "qserver/e2e/support/")
})

// Short is like [testing.Short], but is also true in a plain "go test".
func Short() bool { return level() == levelShort }

// SkipIfShort skips a test that is too slow for a [Short] run.
func SkipIfShort(t testing.TB, reason string) {
	t.Helper()
	if Short() {
		t.Skipf("left out: %s: set %s=%s to run it", reason, levelVariable, levelAll)
	}
}

// Reduced reports whether simulations should run fewer rounds on less data: in a [Short] run, under the race detector,
// and in a test that has called [Shrink].
func Reduced() bool { return Short() || Race || forceReduced.Load() }

// Shrink gives simulations their reduced size until t ends. No other test may run meanwhile.
func Shrink(t *testing.T) {
	forceReduced.Store(true)
	t.Cleanup(func() { forceReduced.Store(false) })
}

var forceReduced atomic.Bool

// Size returns reduced if [Reduced] is true, and normal otherwise.
func Size[T any](normal, reduced T) T {
	if Reduced() {
		return reduced
	}
	return normal
}

// Target fails a benchmark if took exceeds limit. It does nothing in a test, which must pass on a loaded machine,
// so a test and a BenchmarkTarget function can share one scenario.
func Target(tb testing.TB, what string, took, limit time.Duration) {
	tb.Helper()
	if _, isBenchmark := tb.(*testing.B); isBenchmark && took > limit {
		tb.Errorf("%s took %v, want at most %v", what, took, limit)
	}
}
