package testmode

import (
	"os"
	"os/exec"
	"runtime/debug"
	"strings"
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

// External declares that a test needs more than Go. It skips a package test unless the run is strict or [Full], because a plain
// "go test" should neither mount file systems nor depend on the versions of a machine's programs.
func External(t testing.TB) {
	t.Helper()
	build, _ := debug.ReadBuildInfo()
	isEndToEnd := strings.HasPrefix(build.Path, "qserver/e2e/") && !strings.HasPrefix(build.Path, "qserver/e2e/support/")
	if !isEndToEnd && !Full() && os.Getenv(strictVariable) == "" {
		t.Skipf("it needs more than Go: set %s=1 to run this test", strictVariable)
	}
}

// NeedProgram returns the path of an [External] program, or reports it as [Missing].
func NeedProgram(t testing.TB, name string) string {
	t.Helper()
	External(t)

	path, err := exec.LookPath(name)
	if err != nil {
		path, err = exec.LookPath("/usr/sbin/" + name) // usually only on root's PATH
	}
	if err != nil {
		NotInstalled(t, name)
	}
	return path
}

// NeedRoot is [External], and reports root's permissions as [Missing] unless the test has them.
// purpose completes "root is needed to".
func NeedRoot(t testing.TB, purpose string) {
	t.Helper()
	External(t)
	if os.Geteuid() != 0 {
		Missing(t, "root is needed to %s", purpose)
	}
}
