package testmode

import (
	"os"
	"strings"
	"testing"
)

// MatrixVariable is the environment variable that scripts/test matrix sets.
const MatrixVariable = "QSERVER_TEST_MATRIX"

// Matrix reports whether this is a run of "scripts/test matrix", which covers the test variants that CI leaves out.
func Matrix() bool { return os.Getenv(MatrixVariable) != "" }

// Divide assigns a subtest either to CI or to scripts/test matrix, and skips it in the other run. A repetition belongs to
// the matrix: it is a scenario that CI already runs in another environment, with another release or on another backend.
//
// The top-level test must have a name that ends in "Matrix".
func Divide(t testing.TB, isRepetition bool) {
	t.Helper()
	needMatrixName(t)
	if isRepetition && !Matrix() {
		t.Skipf("left out: a repetition: set %s=1 to run it", MatrixVariable)
	}
	if !isRepetition && Matrix() {
		t.Skipf("not applicable: it is not a repetition, so it runs without %s", MatrixVariable)
	}
}

// Simulation chooses the size of a simulation that is too slow for CI at its full size. It returns reduced if [Reduced]
// is true, full in the matrix, and otherwise normal. The top-level test must have a name that ends in "Matrix".
func Simulation[T any](t testing.TB, full, normal, reduced T) T {
	t.Helper()
	needMatrixName(t)
	if Matrix() {
		return Size(full, reduced)
	}
	return Size(normal, reduced)
}

// needMatrixName fails a test whose repetitions nothing would run.
func needMatrixName(t testing.TB) {
	t.Helper()
	if test, _, _ := strings.Cut(t.Name(), "/"); strings.HasPrefix(test, "Test") && !strings.HasSuffix(test, "Matrix") {
		t.Fatalf("%s has repetitions: name it %[1]sMatrix, so that scripts/test release finds it", test)
	}
}
