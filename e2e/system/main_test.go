//go:build e2e

package system

import (
	"testing"
	"time"

	"qserver/e2e/support/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

// hasTargets reports whether time targets apply. A scenario runs without them as a test, and with them as a benchmark.
func hasTargets(t testing.TB) bool {
	_, ok := t.(*testing.B)
	return ok
}

// target logs a duration, and fails a benchmark in which it exceeds the limit.
func target(t testing.TB, what string, took, limit time.Duration) {
	t.Helper()
	t.Logf("%s: %v", what, took)
	if hasTargets(t) && took > limit {
		t.Errorf("%s: want at most %v", what, limit)
	}
}

// scenario runs fn as a parallel subtest or as a sub-benchmark.
func scenario(t testing.TB, name string, fn func(testing.TB)) {
	switch t := t.(type) {
	case *testing.T:
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			fn(t)
		})
	case *testing.B:
		t.Run(name, func(b *testing.B) { repeat(b, fn) })
	}
}

func repeat(b *testing.B, fn func(testing.TB)) {
	for b.Loop() {
		fn(b)
	}
}
