package testmode

import (
	"os"
	"os/exec"
	"testing"
)

const strictVariable = "QSERVER_TEST_STRICT"

// Missing ends a test for which the machine lacks a tool or a permission. The test is skipped, unless QSERVER_TEST_STRICT is set,
// as it is in CI. Then it fails.
func Missing(t testing.TB, format string, args ...any) {
	t.Helper()
	if os.Getenv(strictVariable) != "" {
		t.Fatalf(format, args...)
	} else {
		t.Skipf(format, args...)
	}
}

// NotInstalled reports a tool as [Missing].
func NotInstalled(t testing.TB, tool string) {
	t.Helper()
	Missing(t, "%s is not installed: run scripts/install-test-tools, with the argument release for a full run", tool)
}

// NeedProgram returns the path of a program, or reports it as [Missing].
func NeedProgram(t testing.TB, name string) string {
	t.Helper()
	path, err := exec.LookPath(name)
	if err != nil {
		path, err = exec.LookPath("/usr/sbin/" + name) // usually only on root's PATH
	}
	if err != nil {
		NotInstalled(t, name)
	}
	return path
}

// NeedRoot reports root's permissions as [Missing] unless the test has them. purpose completes "root is needed to".
func NeedRoot(t testing.TB, purpose string) {
	t.Helper()
	if os.Geteuid() != 0 {
		Missing(t, "root is needed to %s", purpose)
	}
}
