package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
)

// execReload runs the unit's ExecReload command, and returns its output and exit code.
func execReload(t *testing.T, pid int, runtimeDir string) (string, int) {
	t.Helper()
	unit, err := os.ReadFile("../../packaging/qserver.service")
	if err != nil {
		t.Fatal(err)
	}
	line := regexp.MustCompile(`(?m)^ExecReload=(.*)`).FindStringSubmatch(string(unit))[1]

	cmd := exec.Command("sh", "-c", strings.NewReplacer("/usr/bin/qserver", `"$0"`, "$$", "$").Replace(line), harness.Binary(t))
	cmd.Env = append(harness.Environ(), "MAINPID="+strconv.Itoa(pid), "RUNTIME_DIRECTORY="+runtimeDir)
	output, _ := cmd.CombinedOutput()
	return string(output), cmd.ProcessState.ExitCode()
}

func TestExecReloadReportsTheResult(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	ca := harness.NewAuthority(t, dir, "ca")
	_, key := ca.Issue(t, dir, "server", 2)
	users := filepath.Join(dir, "users")
	newToken := func() string {
		return strings.TrimSpace(harness.MustRun(t, "passwd", "-token", "-close", users, "ann"))
	}
	leaked := newToken()
	admin := harness.FreeAddress(t)
	file := writeText(t, filepath.Join(dir, "q.yaml"), "data: data\nauth-file: users\ntls-cert: server.pem\ntls-key: server-key.pem\n")
	n := startNotifying(t, "-config", file, "-listen", harness.AnyPort, "-admin", admin)
	n.await("READY=1")

	reload := func(state string, wantCode int, wantText string, wantLogin bool) {
		t.Helper()
		if text, code := execReload(t, n.Pid, n.runtimeDir); code != wantCode || !strings.Contains(text, wantText) {
			t.Errorf("%s: got exit code %d and %q, want %d and %q", state, code, text, wantCode, wantText)
		}
		_, err := harness.Command{Args: []string{"queues", "-admin", admin}, Env: []string{"QSERVER_TOKEN=" + leaked}}.Run(t)
		if (err == nil) != wantLogin {
			t.Errorf("%s: the old token gets the error %v; want it to work: %v", state, err, wantLogin)
		}
	}

	os.Remove(users)
	reload("no auth file", 1, users, true)

	newToken()
	os.Remove(key)
	writeText(t, file, "invalid")
	reload("a new token, but no key", 1, key, false)

	ca.Issue(t, dir, "server", 3)
	reload("only the configuration is invalid", 0, "", false)

	n.Stop()
	if left, _ := filepath.Glob(filepath.Join(n.runtimeDir, "reload*")); len(left) > 0 {
		t.Errorf("the stopped server left %q, want no socket", left)
	}
}

func TestExecReloadSignalsAServerWithoutSocket(t *testing.T) {
	t.Parallel()
	n := startNotifying(t, "-data", t.TempDir(), "-listen", harness.AnyPort, "-admin", harness.AnyPort)
	n.await("READY=1")

	const want = "cannot confirm the reload"
	if text, code := execReload(t, n.Pid, t.TempDir()); code != 1 || !strings.Contains(text, want) {
		t.Errorf("got exit code %d and %q, want 1 and %q", code, text, want)
	}
	n.await("RELOADING=1")
}
