package testmode

import (
	"os"
	"os/exec"
	"testing"
)

// Integration declares that a test needs more than Go, git and the system's basic commands, for example "root". It skips
// the test unless integration tests were asked for, even on a machine that has everything.
func Integration(t testing.TB, needs string) {
	t.Helper()
	if level() != levelIntegration {
		t.Skipf("left out: it needs %s: set %s=%s to run it", needs, levelVariable, levelIntegration)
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
