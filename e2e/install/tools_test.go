//go:build e2e

package install

import (
	"path/filepath"
	"testing"

	"qserver/e2e/support/harness"
)

// runtimeProgram returns a program of a runtime that scripts/install-test-tools installs.
func runtimeProgram(t *testing.T, runtime, name string) string {
	t.Helper()
	dir := filepath.Join(harness.ToolsDir(), "runtimes", runtime)
	harness.Need(t, "the runtime "+runtime+" (which needs micromamba)", "-e", filepath.Join(dir, "installed"), "test")
	return filepath.Join(dir, "bin", name)
}
