package testmode

import (
	"os"
	"os/exec"
	"strings"
	"testing"
)

// Integration declares that a test needs more than Go, git and the system's basic commands, for example "root". Such a test
// must be listed in scripts/integration-tests. scripts/test runs the unlisted ones with QSERVER_TEST_GO_ONLY set, so a missing
// entry fails there, even on a machine that has everything.
func Integration(t testing.TB, needs string) {
	t.Helper()
	if os.Getenv("QSERVER_TEST_GO_ONLY") != "" {
		test, _, _ := strings.Cut(t.Name(), "/")
		t.Fatalf("%s needs %s, so it is an integration test: add it to scripts/integration-tests", test, needs)
	}
}

// NeedProgram returns the path of a program, and skips the [Integration] test if it is not installed.
func NeedProgram(t testing.TB, name string) string {
	t.Helper()
	Integration(t, name)

	path, err := exec.LookPath(name)
	if err != nil {
		path, err = exec.LookPath("/usr/sbin/" + name) // usually only on root's PATH
	}
	if err != nil {
		t.Skipf("%s is not installed: scripts/install-test-tools installs it", name)
	}
	return path
}

// NeedRoot skips the [Integration] test unless it runs as root. purpose completes "root is needed to".
func NeedRoot(t testing.TB, purpose string) {
	t.Helper()
	Integration(t, "root")
	if os.Geteuid() != 0 {
		t.Skipf("root is needed to %s", purpose)
	}
}
