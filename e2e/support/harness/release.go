package harness

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"qserver/e2e/support/testmode"
)

// Releases lists the commits of all releases, oldest first.
var Releases = []string{
	"ae20f92", "d43d003", "d15a7e8", "19dd4a1a", "aa84459d", "7c9ebe70", "33796251", "64f2fe7a", "3196d80d", "ddae2e30",
	"235e50ea", "f806a9045",
}

// Release19 is the commit of release 1.9. It is the control of the benchmarks whose targets are stated relative to it.
const Release19 = "235e50ea"

// PreviousRelease returns the commit of the latest release, which is the only one that can run beside this version.
func PreviousRelease() string { return Releases[len(Releases)-1] }

var released struct {
	mu  sync.Mutex // guards dir and the files in it
	dir string
}

// ReleaseBinary returns the path of a release's qserver. It is built from [ReleaseSource], and kept with the test tools.
//
// Only a benchmark gets an optimized binary, because optimizing takes longer than most tests use it.
func ReleaseBinary(t testing.TB, release string) string {
	t.Helper()

	name := "qserver-" + release
	_, isBenchmark := t.(*testing.B)
	if isBenchmark {
		name += "-optimized"
	}

	kept := filepath.Join(ToolsDir(), "releases", name)
	if _, err := os.Stat(kept); err == nil {
		return kept
	}

	source := ReleaseSource(t, release)
	return releaseFile(t, name, func(path string) error {
		// GOGC speeds up the compiler.
		args := []string{"GOGC=400", "go", "build", "-buildvcs=false", "-o", path}
		if !isBenchmark {
			args = append(args, "-gcflags=qserver/...=-N -l -dwarf=false", "-ldflags=-w")
		}
		args = append(args, "./cmd/qserver")
		if _, err := commandOutput(source, "env", args...); err != nil {
			return err
		}
		return keepBinary(path, kept)
	})
}

// keepBinary copies a binary atomically, because another test package may be about to run it. A child process does the writing:
// a fork of this one could inherit the open file, which would make it impossible to execute.
func keepBinary(from, to string) error {
	// $0 is from and $1 is to. The shell's process ID, $$, makes the temporary name unique.
	const copyAndRename = `mkdir -p "${1%/*}"; cp "$0" "$1.$$"; mv "$1.$$" "$1"`
	_, err := commandOutput(".", "sh", "-ec", copyAndRename, from, to)
	return err
}

// ReleaseSource returns a directory with the sources of a release. They come from the git history.
func ReleaseSource(t testing.TB, release string) string {
	t.Helper()
	if _, err := commandOutput(".", "git", "cat-file", "-e", release+"^{commit}"); err != nil {
		testmode.Missing(t, "release %s can't be built: this checkout has no git history with that commit (%v)", release, err)
	}

	return releaseFile(t, release, func(dir string) error {
		root, err := commandOutput(".", "git", "rev-parse", "--show-toplevel")
		if err != nil {
			return err
		}

		// git archive would omit the PHP package's tests, which are marked export-ignore. The index is a temporary one.
		const checkout = `export GIT_INDEX_FILE="$1.index" && git read-tree "$0" && git checkout-index --all --prefix="$1/"`
		_, err = commandOutput(strings.TrimSpace(string(root)), "sh", "-c", checkout, release, dir)
		return err
	})
}

// releaseFile returns the path of a temporary file or directory, after calling create if it does not exist.
func releaseFile(t testing.TB, name string, create func(path string) error) string {
	t.Helper()
	released.mu.Lock()
	defer released.mu.Unlock()

	if released.dir == "" {
		var err error
		if released.dir, err = os.MkdirTemp("", "qserver-releases"); err != nil {
			t.Fatal(err)
		}
	}

	path := filepath.Join(released.dir, name)
	if _, err := os.Stat(path); err == nil {
		return path
	}

	if err := create(path); err != nil {
		os.RemoveAll(path) // the next call must not find a partial result
		t.Fatal(err)
	}
	return path
}

// commandOutput runs a program in dir and returns its standard output. An error includes its standard error.
func commandOutput(dir, program string, args ...string) ([]byte, error) {
	var stderr bytes.Buffer
	cmd := exec.Command(program, args...)
	cmd.Dir = dir
	cmd.Stderr = &stderr

	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("%s: %w: %s", cmd, err, bytes.TrimSpace(stderr.Bytes()))
	}
	return out, nil
}
