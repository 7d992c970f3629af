//go:build e2e

package system

import (
	"bytes"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"qserver/cmd/qserver/cli"
	"qserver/e2e/support/harness"
	"qserver/e2e/support/testdisk"
	"qserver/storage/backupfile"
)

// keptDir is the directory of qserver backup -keep.
type keptDir struct {
	t    *testing.T
	path string
}

func (d keptDir) write(data []byte, names ...string) {
	d.t.Helper()
	for _, name := range names {
		noError(d.t, os.WriteFile(filepath.Join(d.path, name), data, 0o600))
	}
}

// backUp runs the command without a temporary directory, and returns all that it prints.
func (d keptDir) backUp(admin, keep string, wantCode int) string {
	d.t.Helper()
	return d.backUpWithTemp(filepath.Join(d.path, "missing"), admin, keep, wantCode)
}

func (d keptDir) backUpWithTemp(tempDir, admin, keep string, wantCode int) string {
	d.t.Helper()
	cmd := exec.CommandContext(d.t.Context(), harness.Binary(d.t), "backup", d.path, "-keep", keep, "-admin", admin)
	cmd.Env = append(os.Environ(), "TMPDIR="+tempDir)
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState.ExitCode() != wantCode {
		d.t.Fatalf("got %v, want exit code %d:\n%s", err, wantCode, out)
	}
	return string(out)
}

// has wants one file for each pattern, in the order of their names, and no others.
func (d keptDir) has(patterns ...string) {
	d.t.Helper()
	entries, err := os.ReadDir(d.path)
	noError(d.t, err)
	if !slices.EqualFunc(entries, patterns, func(entry os.DirEntry, pattern string) bool {
		matches, _ := filepath.Match(pattern, entry.Name())
		return matches
	}) {
		d.t.Errorf("got the files %v, want %q", entries, patterns)
	}
}

// serveBackup starts a server that calls before, and then sends data as its backup.
func serveBackup(t *testing.T, data []byte, before func()) string {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/api/v1/backup" {
			io.WriteString(w, "{}")
			return
		}
		before()
		w.Write(data)
	}))
	t.Cleanup(server.Close)
	return server.URL
}

// backupOfGarbage has valid checksums, but no tree.
func backupOfGarbage(t *testing.T) []byte {
	var file bytes.Buffer
	w, err := backupfile.NewWriter(&file, backupfile.Header{Created: time.Now(), Version: "1.9"})
	noError(t, err)
	noError(t, w.BeginTree(backupfile.Tree{Bytes: 1 << 16}))
	_, err = w.Write(bytes.Repeat([]byte{1}, 1<<16))
	noError(t, err)
	noError(t, w.Finish())
	return file.Bytes()
}

func TestBackupKeep(t *testing.T) {
	t.Parallel()
	const (
		first, second, third = "1999-01-01-030000.qbak", "1999-01-02-030000.qbak", "1999-01-03-030000.qbak"
		today, future        = "20??-??-??-??????.qbak", "2999-01-01-030000.qbak"
	)
	node := harness.StartNode(t)
	harness.MustRun(t, "put", "mail", "a", "-admin", node.HTTP)
	good, err := os.ReadFile(backUp(t, node.HTTP))
	noError(t, err)

	for name, run := range map[string]func(*testing.T, keptDir){
		"prunes silently, and spares other names": func(t *testing.T, d keptDir) {
			d.write(good, first, first+".salvaged", second, third, "manual.qbak")
			if out := d.backUp(node.HTTP, "2", 0); out != "" {
				t.Errorf("cron would mail %q", out)
			}
			d.has(first+".salvaged", third, today, "manual.qbak")
		},
		"corrupt files do not count": func(t *testing.T, d keptDir) {
			d.write(good, first)
			d.write(slices.Concat(good[:len(good)-20], []byte{^good[len(good)-20]}, good[len(good)-19:]), second)
			d.write(good[:len(good)-1], third)
			if out := d.backUp(node.HTTP, "2", 0); strings.Count(out, "does not count") != 2 {
				t.Errorf("got %q, want two warnings", out)
			}
			d.has(first, second, third, today)
		},
		"a date in the future does not count": func(t *testing.T, d keptDir) {
			d.write(good, first, second, future)
			d.backUp(node.HTTP, "2", 0)
			d.has(second, today, future)
		},
		"a failed download deletes nothing": func(t *testing.T, d keptDir) {
			d.write(good, first)
			d.backUp(serveBackup(t, good[:len(good)-1], func() {}), "1", cli.ExitUnavailable)
			d.has(first)
		},
		"a failed verification deletes no usable backup": func(t *testing.T, d keptDir) {
			d.write(good, first, second+".corrupt", third+".unverified")
			d.backUp(serveBackup(t, backupOfGarbage(t), func() {}), "1", cli.ExitData)
			d.has(first, third+".unverified", today+".corrupt")
		},
		"only abandoned partial files are deleted": func(t *testing.T, d keptDir) {
			d.write(good[:9], ".qserver-partial-1", ".qserver-partial-2")
			noError(t, os.Chtimes(filepath.Join(d.path, ".qserver-partial-1"), time.Time{}, time.Now().Add(-2*time.Hour)))
			d.backUp(node.HTTP, "1", 0)
			d.has(".qserver-partial-2", today)
		},
		"runs in one second get their own names": func(t *testing.T, d keptDir) {
			admin := serveBackup(t, good, func() {})
			for range 3 {
				d.backUp(admin, "7", 0)
			}
			d.has(today, today, today)
		},
		"a second run is refused": func(t *testing.T, d keptDir) {
			d.backUp(serveBackup(t, good, func() {
				failsWith(t, cli.ExitCreate, "another backup", "backup", d.path, "-keep", "1", "-admin", node.HTTP)
			}), "1", 0)
			d.has(today)
		},
		"needs a directory": func(t *testing.T, d keptDir) {
			failsWith(t, cli.ExitUsage, "not standard output", "backup", "-", "-keep", "1", "-admin", node.HTTP)
			failsWith(t, cli.ExitCreate, "existing directory", "backup", d.path+"/disk", "-keep", "1", "-admin", node.HTTP)
			d.has()
		},
	} {
		t.Run(name, func(t *testing.T) { run(t, keptDir{t, t.TempDir()}) })
	}
}

func TestBackupKeepWithoutSpaceToVerify(t *testing.T) {
	t.Parallel()
	small, _ := testdisk.Small(t, 1<<20)
	node := harness.StartNode(t)
	for range 30 {
		harness.MustRun(t, "put", "mail", strings.Repeat("a", 100_000), "-admin", node.HTTP)
	}
	d := keptDir{t, small}
	harness.MustRun(t, "backup", filepath.Join(small, "1999-01-01-030000.qbak"), "-admin", node.HTTP)

	if out := d.backUp(node.HTTP, "1", cli.ExitIO); !strings.Contains(out, "saved but not verified") {
		t.Errorf("got %q, want it to say that the backup is unverified", out)
	}
	for range 2 {
		d.backUp(node.HTTP, "1", cli.ExitIO)
	}
	d.has("1999-01-01-030000.qbak", "20*.qbak.unverified")

	// With space in TMPDIR, the disk needs to hold only the backups.
	temp := keptDir{t, t.TempDir()}
	if out := d.backUpWithTemp(temp.path, node.HTTP, "1", 0); out != "" {
		t.Errorf("cron would mail %q", out)
	}
	d.has("20*.qbak")
	temp.has()
}
