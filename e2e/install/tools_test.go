//go:build e2e

package install

import (
	"os"
	"path/filepath"
	"testing"

	"qserver/e2e/support/harness"
)

// runtimeProgram returns a program of a runtime that scripts/install-test-tools installs, and skips the test without it.
func runtimeProgram(t *testing.T, runtime, name string) string {
	t.Helper()
	cache, err := os.UserCacheDir()
	must(t, err)

	dir := filepath.Join(cache, "qserver-tests/runtimes", runtime)
	harness.Need(t, "the runtime "+runtime+" (which needs micromamba)", "-e", filepath.Join(dir, "installed"), "test")
	return filepath.Join(dir, "bin", name)
}
