//go:build e2e

package compat

import (
	"os"
	"path/filepath"
	"testing"

	"qserver/e2e/support/golden"
	"qserver/e2e/support/harness"
)

func restoresWhole(t *testing.T, file, release string) {
	dir := t.TempDir()
	mustRun(t, harness.Binary(t), "check", file)
	mustRun(t, harness.Binary(t), "restore", file, dir)
	backupOpensWhole(t, dir, release, fromRestore)
}

func TestSnapshotsRestore(t *testing.T) {
	parallel(t)
	forEach(t, releases, func(t *testing.T, release string) {
		restoresWhole(t, filepath.Join(recordedDir(t, release, "backup"), "tree"), release)
	})
}

func TestReleasedBackupFilesRestore(t *testing.T) {
	parallel(t)
	forEach(t, recentReleases, func(t *testing.T, release string) {
		if *golden.Update {
			content, err := os.ReadFile(backUp(t, releaseBinary(t, release), release))
			must(t, err)
			record(t, release, "backup.qbak", content)
		}
		restoresWhole(t, filepath.Join("testdata", release, "backup.qbak"), release)
	})
}

func TestPreviousReleaseRestoresNewBackupFiles(t *testing.T) {
	parallel(t)
	old, file, s := previousBinary(t), backUp(t, harness.Binary(t), previous), newServer(t, t.TempDir())
	mustRun(t, old, "check", file)
	mustRun(t, old, "restore", file, s.Dir)
	s.origin, s.batchesAborted = fromRestore, true
	consume(t, s.start(old), previous)
}

// backUp returns the path of a backup file with the content of a release.
func backUp(t *testing.T, binary, release string) string {
	s, file := newServer(t, t.TempDir()).start(binary), filepath.Join(t.TempDir(), "backup")
	fill(t, s, release)
	mustRun(t, binary, "backup", file, "-admin", s.HTTP)
	return file
}

// The recorded files must stay readable. This version cannot write their formats.
func TestBackupFilesRestore(t *testing.T) {
	parallel(t)
	forEach(t, []string{"2", "3"}, func(t *testing.T, format string) {
		restoresWhole(t, "testdata/backup-1-format-"+format+".qbak", format2Release)
	})
}
