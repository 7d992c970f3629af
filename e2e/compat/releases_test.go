//go:build e2e

package compat

import (
	"archive/zip"
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"qserver/e2e/support/golden"
	"qserver/e2e/support/harness"
)

var (
	releases      = harness.Releases
	previous      = harness.PreviousRelease()
	releaseBinary = harness.ReleaseBinary
	releaseSource = harness.ReleaseSource
)

func previousBinary(t *testing.T) string { return releaseBinary(t, previous) }

// recentReleases have data format 3 or later, and backup files.
var recentReleases = releases[2:]

// firstRelease has no cluster, settings, dead letters or recurring jobs.
const firstRelease = "ae20f92"

const moduleRoot = "../.."

// scratch is the home directory of the commands that the tests run.
var scratch string

func TestMain(m *testing.M) {
	var err error
	if scratch, err = os.MkdirTemp("", "compat"); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	defer os.RemoveAll(scratch)
	harness.Main(m)
}

// parallel is t.Parallel, except under -update: tests then read what earlier ones have recorded.
func parallel(t *testing.T) {
	if !*golden.Update {
		t.Parallel()
	}
}

// forEach runs a parallel subtest for each name.
func forEach(t *testing.T, names []string, test func(t *testing.T, name string)) {
	for _, name := range names {
		t.Run(name, func(t *testing.T) {
			parallel(t)
			test(t, name)
		})
	}
}

// tool runs a development tool in dir and returns its standard output.
func tool(t *testing.T, dir, name string, args ...string) []byte {
	t.Helper()
	cmd := exec.Command(name, args...)
	cmd.Dir, cmd.Stderr = dir, t.Output()
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s: %v", cmd, err)
	}
	return out
}

func unzip(t *testing.T, archive []byte, dir string) {
	r, err := zip.NewReader(bytes.NewReader(archive), int64(len(archive)))
	must(t, err)
	must(t, os.CopyFS(dir, r))
}

func record(t *testing.T, release, name string, content []byte) {
	must(t, os.MkdirAll(filepath.Join("testdata", release), 0o755))
	must(t, os.WriteFile(filepath.Join("testdata", release, name), content, 0o644))
}

func recorded(t *testing.T, release, name string) []byte {
	content, err := os.ReadFile(filepath.Join("testdata", release, name))
	must(t, err)
	return content
}

func recordDir(t *testing.T, release, name, dir string) {
	if host, _ := os.Hostname(); host != "localhost" {
		t.Fatalf("the recording would contain the host name %q: see doc.go", host)
	}
	must(t, filepath.WalkDir(dir, func(path string, _ os.DirEntry, err error) error {
		if filepath.Base(path) == "token" { // a password, which every start replaces
			return os.Remove(path)
		}
		return err
	}))
	var archive bytes.Buffer
	w := zip.NewWriter(&archive)
	must(t, w.AddFS(os.DirFS(dir)))
	must(t, w.Close())
	record(t, release, name+".zip", archive.Bytes())
}

// recordedDir returns a fresh copy of what recordDir has stored.
func recordedDir(t *testing.T, release, name string) string {
	dir := t.TempDir()
	unzip(t, recorded(t, release, name+".zip"), dir)
	return dir
}
