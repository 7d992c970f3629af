//go:build e2e

package compat

import (
	"os"
	"path/filepath"
	"testing"

	"qserver/internal/golden"
	"qserver/internal/harness"
)

func restoresWhole(t *testing.T, file, release string) {
	dir := t.TempDir()
	mustRun(t, harness.Binary(t), "check", file)
	mustRun(t, harness.Binary(t), "restore", file, dir)
	opensWhole(t, dir, release)
}

func TestSnapshotsRestore(t *testing.T) {
	forEach(t, releases, func(t *testing.T, release string) {
		restoresWhole(t, filepath.Join(recordedDir(t, release, "backup"), "tree"), release)
	})
}

// The recorded files must stay readable. -update only adds those that are missing.
func TestBackupFilesRestore(t *testing.T) {
	forEach(t, []string{"2", "3"}, func(t *testing.T, format string) {
		latest := releases[len(releases)-1]
		fresh, recorded := filepath.Join(t.TempDir(), "backup"), "testdata/backup-1-format-"+format+".qbak"
		if _, err := os.Stat(recorded); err != nil && *golden.Update {
			fresh = recorded
		}
		s := newServer(t, t.TempDir(), "-max-format", format).start(harness.Binary(t))
		fill(t, s, latest)
		mustRun(t, harness.Binary(t), "backup", fresh, "-admin", s.HTTP)
		restoresWhole(t, fresh, latest)
		restoresWhole(t, recorded, latest)
	})
}
