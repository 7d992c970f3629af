// Package testmode adapts a test to the way it is run. [Size] scales a simulation, [Seed] makes it repeatable,
// [Integration] declares external dependencies, and [Divide] assigns a subtest to CI or to scripts/test matrix.
package testmode

import (
	"fmt"
	"regexp"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// Reduced reports whether simulations should run fewer rounds on less data: with -short, under the race detector,
// and in a test that has called [Shrink].
//
// Under the race detector, with -v or -json, it prints "testmode: reduced TestName" once for each test that asks. scripts/test all
// repeats those tests at normal size.
func Reduced() bool {
	if forceReduced.Load() {
		return true
	}

	if Race && testing.Verbose() {
		test := callingTest()
		if _, alreadyReported := reported.LoadOrStore(test, true); !alreadyReported {
			fmt.Println("testmode: reduced", test)
		}
	}

	return Race || testing.Short()
}

// Shrink gives simulations the sizes of -short until t ends. No other test may run meanwhile.
func Shrink(t *testing.T) {
	forceReduced.Store(true)
	t.Cleanup(func() { forceReduced.Store(false) })
}

var (
	forceReduced atomic.Bool
	reported     sync.Map
	testFunction = regexp.MustCompile(`^[^.]+\.((?:Test|Fuzz)\w+)`)
)

// callingTest returns the name of the top-level test on the stack. If there is none, as in a goroutine that a helper function
// started, it returns a pattern that matches every test.
func callingTest() string {
	const maxDepth = 100
	callers := make([]uintptr, maxDepth)
	depth := runtime.Callers(0, callers)
	frames := runtime.CallersFrames(callers[:depth])

	// The outermost test function comes last, and wins.
	test := "Test.*"
	for {
		frame, more := frames.Next()
		match := testFunction.FindStringSubmatch(frame.Function)
		if match != nil && match[1] != "TestMain" {
			test = match[1]
		}

		if !more {
			return test
		}
	}
}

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
