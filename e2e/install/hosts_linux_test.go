//go:build e2e

package install

import (
	"context"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

const hostsScript = checkout + "/scripts/test-hosts"

// hosts is the directory of a set of hosts of scripts/test-hosts.
type hosts string

// bootHosts boots empty hosts, and puts the current package on the first, as qserver.deb.
func bootHosts(t *testing.T, names ...string) hosts {
	testmode.NeedFull(t)
	testmode.NeedRoot(t, "boot hosts")
	deb := filepath.Join(t.TempDir(), "qserver.deb")
	write(t, deb, read(t, released(t, "*_"+runtime.GOARCH+".deb")))

	h := hosts(filepath.Join(t.TempDir(), "hosts"))
	h.removeAtExit(t)
	up := h.command(t, append([]string{"up"}, names...)...)
	out, err := up.CombinedOutput()
	switch status := up.ProcessState.ExitCode(); {
	case status == 69 || status == 77: // a tool or a capability
		testmode.Missing(t, "%s", out)
	case err != nil:
		t.Fatalf("%s: %v\n%s", up, err, out)
	}

	t.Cleanup(func() {
		if !t.Failed() {
			return
		}
		for _, name := range names {
			journal, _ := h.try(t, name, "sudo journalctl -n 40 -u 'qserver*' -u 'mail@*' -u prometheus")
			t.Logf("the journal of %s:\n%s", name, journal)
		}
	})
	return h
}

// removeAtExit leaves the removal to a process that waits for a pipe to close, so that it happens even if the test is killed.
func (h hosts) removeAtExit(t *testing.T) {
	var stderr strings.Builder
	guard := shell(".", `cat; exec "$@"`, hostsScript, string(h), "down")
	guard.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	guard.Stderr = &stderr
	pipe, err := guard.StdinPipe()
	must(t, err)
	must(t, guard.Start())

	t.Cleanup(func() {
		pipe.Close()
		if err := guard.Wait(); err != nil {
			t.Errorf("removing the hosts: %v\n%s", err, &stderr)
		}
	})
}

// command returns a call of the script. Its time limit allows for one wait per node.
func (h hosts) command(t *testing.T, args ...string) *exec.Cmd {
	ctx, cancel := context.WithTimeout(context.Background(), 3*harness.Timeout)
	t.Cleanup(cancel)

	cmd := exec.CommandContext(ctx, hostsScript, append([]string{string(h)}, args...)...)
	cmd.WaitDelay = 10 * time.Second
	return cmd
}

// try runs a script on a host as an ordinary user, up to its first failure, and returns its trimmed output.
func (h hosts) try(t *testing.T, host, script string) (string, error) {
	out, err := h.command(t, "ssh", host, "set -e\n"+script).CombinedOutput()
	return strings.TrimSpace(string(out)), err
}

// run is like try, for a script that must succeed.
func (h hosts) run(t *testing.T, host, script string) string {
	t.Helper()
	out, err := h.try(t, host, script)
	if err != nil {
		t.Fatalf("on %s:\n%s\n%v\n%s", host, script, err, out)
	}
	return out
}

// await repeats a script on a host until it succeeds, and returns its last output.
func (h hosts) await(t *testing.T, host, script string) string {
	t.Helper()
	deadline := time.Now().Add(harness.Timeout)
	for {
		out, err := h.try(t, host, script)
		if err == nil {
			return out
		}
		if time.Now().After(deadline) {
			t.Fatalf("on %s:\n%s\nstill fails after %v: %v\n%s", host, script, harness.Timeout, err, out)
		}
		time.Sleep(500 * time.Millisecond)
	}
}

// invocation returns an ID that changes whenever the service starts. The service must be running.
func (h hosts) invocation(t *testing.T, host string) string {
	t.Helper()
	return h.run(t, host, "systemctl is-active --quiet qserver; systemctl show --value -p InvocationID qserver")
}
