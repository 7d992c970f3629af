//go:build e2e

package compat

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"qserver/internal/testsupport/harness"
)

// firstInitRelease is 1.6, which introduced qserver init.
const firstInitRelease = "64f2fe7a"

// After the manual's steps for a downgrade, a release runs with the files of qserver init, and reads its server list.
func TestDowngradeOfSetupMatrix(t *testing.T) {
	parallel(t)
	forEachBinary(t, []string{firstInitRelease, harness.PreviousRelease()}, func(t *testing.T, release string) {
		home := t.TempDir()
		must(t, os.Symlink(harness.Binary(t), filepath.Join(home, "qserver")))
		must(t, os.Symlink(releaseBinary(t, release), filepath.Join(home, "old-qserver")))
		shell := func(script string) {
			cmd := exec.Command("sh", "-ec", "PATH=$HOME:$PATH\n"+script)
			cmd.Dir = home
			cmd.Env = append(harness.Environ(), "HOME="+home, "XDG_CONFIG_HOME="+home+"/.config")
			if out, err := cmd.CombinedOutput(); err != nil {
				t.Fatalf("%s: %v\n%s", script, err, out)
			}
		}
		followManual := func(text string) {
			for _, block := range harness.CodeBlocks(t, filepath.Join(moduleRoot, "docs/upgrading.md")) {
				if release == firstInitRelease && strings.Contains(block.Text, text) {
					shell(block.Text)
				}
			}
		}

		shell(`qserver init 127.0.0.1 127.0.0.2 127.0.0.3
			qserver init -node 127.0.0.1 -root . <qserver-setup/bundle
			echo 'sync: always' >>qserver-setup/settings.yaml`)
		followManual("qserver-setup/users")
		shell("qserver init; qserver init -node 127.0.0.1 -root . -update <qserver-setup/bundle")
		followManual("qserver/servers")

		peer := harness.FreeAddress(t)
		node := newServer(t, t.TempDir(), "-config", filepath.Join(home, "etc/qserver/qserver.yaml"),
			"-cluster", peer, "-cluster-listen", peer).start(releaseBinary(t, release))
		shell("sed -i.old 's/127.0.0.[123]:1978/" + node.HTTP + "/g' .config/qserver/servers")
		shell("old-qserver queues -server 127.0.0.1")
		node.Stop()
	})
}
