//go:build e2e

package install

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

const checkout = "../.."

// scratch holds what several tests share.
var scratch string

func TestMain(m *testing.M) {
	var err error
	if scratch, err = os.MkdirTemp("", "qserver-install"); err != nil {
		panic(err)
	}
	defer os.RemoveAll(scratch)
	harness.Main(m)
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func read(t *testing.T, path ...string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(path...))
	must(t, err)
	return string(text)
}

func write(t *testing.T, path, text string) {
	t.Helper()
	must(t, os.MkdirAll(filepath.Dir(path), 0o755))
	must(t, os.WriteFile(path, []byte(text), 0o755))
}

func need(t *testing.T, programs ...string) {
	t.Helper()
	for _, program := range programs {
		testmode.NeedProgram(t, program)
	}
}

func contains(t *testing.T, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Errorf("no %q in:\n%s", part, text)
		}
	}
}

// shell returns a command that runs a script in dir.
func shell(dir, script string, args ...string) *exec.Cmd {
	cmd := exec.Command("bash", append([]string{"-e", "-o", "pipefail", "-c", script, "bash"}, args...)...)
	cmd.Dir, cmd.Env = dir, harness.Environ()
	return cmd
}

// output runs a command that must succeed. Exit status 69 of a script means that a tool is missing.
func output(t *testing.T, cmd *exec.Cmd) string {
	t.Helper()
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState.ExitCode() == 69 && strings.Contains(string(out), "is not installed") {
		testmode.Missing(t, "%s", out)
	}
	if err != nil {
		t.Fatalf("%s: %v\n%s", cmd, err, out)
	}
	return string(out)
}

// commitWorkTree creates a repository whose only commit is the work tree, so that the tests cover uncommitted changes.
var commitWorkTree = sync.OnceValues(func() ([]byte, error) {
	return shell(checkout, `export GIT_CONFIG_GLOBAL=/dev/null GIT_DIR=$1
		git init -q --bare
		git --work-tree=. add -A
		git --work-tree=. -c user.name=test -c user.email=test@example.com commit -qm test`, filepath.Join(scratch, "origin")).CombinedOutput()
})

// clone clones the work tree from a git URL into dir.
func clone(t *testing.T, dir string) string {
	t.Helper()
	if out, err := commitWorkTree(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	output(t, exec.Command("git", "clone", "-q", "file://"+filepath.Join(scratch, "origin"), dir))
	return dir
}

// onFreePorts replaces the default ports with free ones, and wildcard addresses with loopback.
func onFreePorts(t *testing.T) *strings.Replacer {
	return strings.NewReplacer("11211", harness.PortOf(harness.FreeAddress(t)), "1978", harness.PortOf(harness.FreeAddress(t)), "0.0.0.0", "127.0.0.1")
}

func start(t *testing.T, cmd *exec.Cmd) *harness.Process {
	t.Helper()
	p := harness.Spawn(t, cmd)
	if !p.Ready() {
		t.Fatalf("%s did not start:\n%s", cmd, p.Output())
	}
	return p
}
