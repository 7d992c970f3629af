package main

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"qserver/cmd/qserver/cli"
	"qserver/e2e/support/harness"
	"qserver/e2e/support/testdisk"
)

// ProtectSystem=strict mounts every path outside the unit's own read-only.
func TestReadOnlyPathNamesTheUnitSetting(t *testing.T) {
	t.Parallel()
	dir, _ := testdisk.Small(t, 256<<20)
	used := harness.NewNode(t, filepath.Join(dir, "used"), harness.AnyPort)
	used.Start()
	used.Stop()
	if err := os.Mkdir(filepath.Join(dir, "empty"), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := syscall.Mount("", dir, "", syscall.MS_REMOUNT|syscall.MS_BIND|syscall.MS_RDONLY, ""); err != nil {
		t.Fatal(err)
	}
	self, secret := harness.FreeAddress(t), writeText(t, filepath.Join(t.TempDir(), "secret"), "0123456789abcdef")
	for _, args := range [][]string{
		{"-data", dir + "/new"}, {"-data", dir + "/empty"}, {"-data", used.Dir},
		{"-data", dir + "/empty", "-cluster", self, "-cluster-listen", self, "-cluster-secret-file", secret},
		{"-log", dir + "/log"}, {"-pid", dir + "/pid"}, {"-socket", dir + "/s"},
	} {
		_, err := harness.Run(t, append([]string{"-data", t.TempDir(), "-listen", harness.AnyPort, "-admin", harness.AnyPort, "-log-level", "off"}, args...)...)
		if text := harness.ErrText(err); !strings.Contains(text, "read-only file system") || !strings.Contains(text, "ReadWritePaths=") {
			t.Errorf("%q: exit status %d: %v", args, cli.ExitCode(err), err)
		}
	}
}
