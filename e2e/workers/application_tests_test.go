//go:build e2e

package workers

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
)

// TestApplicationTestsPage runs the page's examples against the installed packages.
func TestApplicationTestsPage(t *testing.T) {
	t.Parallel()
	files := map[string]string{}
	for _, block := range harness.CodeBlocks(t, "../../docs/outbox.md") {
		if strings.Contains(block.Text, "AUTOINCREMENT") {
			files["outbox.sql"] = block.Text
		}
	}
	for _, block := range harness.CodeBlocks(t, "../../docs/application-tests.md") {
		files[block.File] = block.Text
	}
	for _, block := range harness.CodeBlocks(t, "../../clients/python/README.md") {
		if strings.Contains(block.Text, "FastAPI(") {
			files["main.py"] = block.Text
		}
	}

	run := func(t *testing.T, dir string, cmd *exec.Cmd) {
		if err := os.CopyFS(dir, os.DirFS("testdata/application")); err != nil {
			t.Fatal(err)
		}
		for name, text := range files {
			if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		cmd.Dir = dir
		runUnittest(t, cmd, "QSERVER_BIN="+harness.Binary(t), "QSERVER_URL="+filepath.Join(dir, "absent"),
			"DATABASE_URL=sqlite:///absent.db")
	}

	// The application takes SQLite's driver from the checkout's requirements, which are in the module cache.
	t.Run("go", func(t *testing.T) {
		t.Parallel()
		checkout, err := filepath.Abs("../..")
		if err != nil {
			t.Fatal(err)
		}
		cmd := exec.Command("sh", "-ec", `unzip -q "$0" -d third_party
			cp "$1/go.mod" "$1/go.sum" .
			go mod edit -module example.com/shop -require qserver/clients/go@v0.0.0 -replace qserver/clients/go=./third_party/qserver-go
			go test -vet=off -count=1`, harness.Package(t, "go"), checkout)
		cmd.Env = append(harness.Environ(), "GOPROXY=off", "GOWORK=off")
		run(t, t.TempDir(), cmd)
	})

	t.Run("pytest", func(t *testing.T) {
		t.Parallel()
		python := servicesProgram(t, "python")
		site := filepath.Join(harness.PythonApp(t, harness.Stable, "testdata/python"), "site")
		cmd := exec.Command(python, "-m", "pytest")
		cmd.Env = append(harness.Environ(), "PYTHONPATH="+site, "PYTEST_DISABLE_PLUGIN_AUTOLOAD=1")
		run(t, t.TempDir(), cmd)
	})
	t.Run("node", func(t *testing.T) {
		t.Parallel()
		cmd, dir := nodeCommand(t, harness.Need(t, "node", "-e", "", "node"), "signup.test.js"), t.TempDir()
		if err := os.Symlink(filepath.Join(cmd.Dir, "node_modules"), filepath.Join(dir, "node_modules")); err != nil {
			t.Fatal(err)
		}
		run(t, dir, cmd)
	})
}
