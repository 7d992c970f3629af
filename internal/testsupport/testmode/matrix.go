package testmode

import (
	"os"
	"testing"
)

// MatrixVariable is the environment variable that scripts/test matrix sets.
const MatrixVariable = "QSERVER_TEST_MATRIX"

// Matrix reports whether this is a run of "scripts/test matrix", which covers the test variants that CI leaves out.
func Matrix() bool { return os.Getenv(MatrixVariable) != "" }

// Divide assigns a subtest either to CI or to scripts/test matrix, and skips it in the other run. A repetition belongs to
// the matrix: it is a scenario that CI already runs in another environment, with another release or on another backend.
//
// The top-level test must be listed in scripts/matrix-tests. scripts/test reports one that is missing.
func Divide(t testing.TB, isRepetition bool) {
	t.Helper()
	if isRepetition && !Matrix() {
		t.Skipf("a repetition: set %s=1 to run it", MatrixVariable)
	}
	if !isRepetition && Matrix() {
		t.Skipf("not applicable: it is not a repetition, so it runs without %s", MatrixVariable)
	}
}

// Simulation chooses the size of a simulation that is too slow for CI at its full size. It returns reduced with -short
// or the race detector, full under "scripts/test matrix", and otherwise normal. The top-level test must be listed in
// scripts/matrix-tests.
func Simulation[T any](t testing.TB, full, normal, reduced T) T {
	t.Helper()
	if Reduced() {
		return reduced
	}
	if Matrix() {
		return full
	}

	// "Repetition" is the term for a test variant that only the matrix run includes.
	t.Logf("the full size is a repetition: set %s=1 to run it", MatrixVariable)
	return normal
}
