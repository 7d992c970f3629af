package harness

import (
	"archive/zip"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"syscall"
	"testing"

	"qserver/e2e/support/testmode"
)

var applications sync.Map // by directory, the func() error that installs it

// application installs a test application by running the steps, and returns its directory, which is outside the
// checkout. Each name is installed once per language and test package.
func application(t testing.TB, language, name string, steps ...func(dir string) error) string {
	t.Helper()

	packageFile := Package(t, language) // the built client package, in a directory of its own
	dir := filepath.Join(filepath.Dir(packageFile), name)
	install := func() error {
		if err := os.MkdirAll(dir, 0o755); err != nil {
			return err
		}
		for _, step := range steps {
			if err := step(dir); err != nil {
				return err
			}
		}
		return nil
	}

	if err := runOnce(&applications, dir, install); err != nil {
		t.Fatalf("installing %s: %v", name, err)
	}
	return dir
}

// RunIn runs a command line in a directory, with additional variables. An error includes its output.
func RunIn(dir string, argv []string, variables ...string) error {
	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.Dir = dir
	cmd.Env = append(Environ(), variables...)

	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w\n%s", cmd, err, out)
	}
	return nil
}

// PHPApp returns the directory of an application into which Composer has installed the package file. prepare adds the rest.
// Each name is installed once.
func PHPApp(t testing.TB, name string, prepare func(dir string) error) string {
	t.Helper()
	packageFile := Package(t, "php")
	testmode.NeedProgram(t, "composer")

	installPackage := func(dir string) error {
		archive, err := zip.OpenReader(packageFile)
		if err != nil {
			return err
		}
		defer archive.Close()

		if err := os.CopyFS(filepath.Join(dir, "packages", "qserver"), archive); err != nil {
			return err
		}

		const script = `echo '{"repositories": {"packagist.org": false}}' >composer.json
			composer config repositories.qserver path packages/qserver
			composer require --no-audit qserver/qserver`
		composerHome := filepath.Join(dir, ".composer")
		return RunIn(dir, []string{"sh", "-ec", script}, "COMPOSER_HOME="+composerHome, "COMPOSER_NO_INTERACTION=1")
	}

	return application(t, "php", name, installPackage, prepare)
}

// PythonApp returns the directory of a copy of source, with the wheel installed in its subdirectory "site".
func PythonApp(t testing.TB, env Environment, source string) string {
	t.Helper()

	wheel := Package(t, "python")
	pip := env.Argv(t, "python3", "-m", "pip", "install", "--no-index", "--target", "site", wheel)
	installWheel := func(dir string) error { return RunIn(dir, pip) }

	name := filepath.Base(source) + "-" + string(env)
	return application(t, "python", name, installWheel, copyOf(source))
}

// RubyApp returns the directory of a copy of source, in which its install.sh has run with the gem's file. That installs
// the gem in the subdirectory "gems", which programs need as GEM_HOME. The previous release's scripts are run this way too.
func RubyApp(t testing.TB, env Environment, source string) string {
	t.Helper()

	gem := Package(t, "ruby")
	argv := env.Argv(t, "sh", "install.sh", gem)
	installGem := func(dir string) error {
		return RunIn(dir, argv, "GEM_HOME="+filepath.Join(dir, "gems"))
	}

	name := filepath.Base(source) + "-" + string(env)
	return application(t, "ruby", name, copyOf(source), installGem)
}

// copyOf returns an installation step that copies the directory source into the application's directory.
func copyOf(source string) func(dir string) error {
	return func(dir string) error { return os.CopyFS(dir, os.DirFS(source)) }
}

// SpawnGroup starts a program in its own process group, which is killed at the end of the test. A failed test logs the end of
// the program's output.
func SpawnGroup(t testing.TB, cmd *exec.Cmd) *Process {
	t.Helper()

	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	process := Spawn(t, cmd)

	t.Cleanup(func() {
		if process.Running() {
			syscall.Kill(-process.Pid, syscall.SIGKILL) // a negative ID selects the whole group
		}

		out := process.Output()
		if t.Failed() {
			const maxLoggedBytes = 4000
			tailStart := max(0, len(out)-maxLoggedBytes)
			t.Logf("%s printed:\n%s", cmd, out[tailStart:])
		}
	})

	return process
}

// StartRedis starts a private Redis without snapshots at address.
func StartRedis(t testing.TB, address, dir string, args ...string) *Process {
	t.Helper()
	Need(t, "redis-server", "-c", "command -v redis-server", "sh")

	args = append([]string{"--bind", "127.0.0.1", "--port", PortOf(address), "--dir", dir, "--save", ""}, args...)
	redis := Spawn(t, exec.Command("redis-server", args...))
	if out, ok := redis.Line("Ready to accept connections"); !ok {
		t.Fatalf("Redis did not start:\n%s", out)
	}

	redis.Addr = address
	redis.Dir = dir
	return redis
}
