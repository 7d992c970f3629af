//go:build e2e

package compat

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"qserver/e2e/support/harness"
)

// After a downgrade, the previous release runs with the files of qserver init, and reads its server list.
func TestDowngradeOfSetup(t *testing.T) {
	parallel(t)
	home := t.TempDir()
	must(t, os.Symlink(harness.Binary(t), filepath.Join(home, "qserver")))
	must(t, os.Symlink(previousBinary(t), filepath.Join(home, "old-qserver")))
	shell := func(script string) {
		cmd := exec.Command("sh", "-ec", "PATH=$HOME:$PATH\n"+script)
		cmd.Dir = home
		cmd.Env = append(harness.Environ(), "HOME="+home, "XDG_CONFIG_HOME="+home+"/.config")
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%s: %v\n%s", script, err, out)
		}
	}

	shell(`qserver init 127.0.0.1 127.0.0.2 127.0.0.3
		qserver init -node 127.0.0.1 -root . <qserver-setup/bundle
		echo 'sync: always' >>qserver-setup/settings.yaml`)
	shell("qserver init; qserver init -node 127.0.0.1 -root . -update <qserver-setup/bundle")

	peer := harness.FreeAddress(t)
	node := newServer(t, t.TempDir(), "-config", filepath.Join(home, "etc/qserver/qserver.yaml"),
		"-cluster", peer, "-cluster-listen", peer).start(previousBinary(t))
	shell("sed -i.old 's/127.0.0.[123]:1978/" + node.HTTP + "/g' .config/qserver/servers")
	shell("old-qserver queues -server 127.0.0.1")
	node.Stop()
}
