//go:build e2e

package workers

import (
	"os/exec"
	"testing"

	"qserver/e2e/support/harness"
)

// TestPythonServices runs the package's tests that need Sentry's SDK, FastAPI and uvicorn.
func TestPythonServices(t *testing.T) {
	t.Parallel()
	python := servicesProgram(t, "python")
	cmd := exec.Command(python, "-B", "-m", "unittest", "tests.services")
	cmd.Dir, cmd.Env = "../../clients/python", harness.Environ()
	runUnittest(t, cmd, "QSERVER_BIN="+harness.Binary(t))
}
