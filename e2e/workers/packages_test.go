//go:build e2e

package workers

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

// The second build has another path, umask, time zone and modification times, and uses the tar of macOS.
func TestPackageFilesAreReproducible(t *testing.T) {
	const rebuild = `umask 077 && cp -R ../../clients ../../scripts ../../go.mod "$0" && cd "$0" &&
		mkdir bin && ln -s "$2" bin/tar && PATH="$0/bin:$PATH" TZ=Asia/Tokyo scripts/build-packages out "$1"`
	t.Parallel()
	bsdtar := testmode.NeedProgram(t, "bsdtar")
	entries, err := os.ReadDir("../../clients")
	if err != nil {
		t.Fatal(err)
	}
	for _, entry := range entries {
		language := entry.Name()
		if !entry.IsDir() || language == "testdata" {
			continue
		}
		t.Run(language, func(t *testing.T) {
			first, dir := harness.Package(t, language), t.TempDir()
			if out, err := exec.Command("sh", "-c", rebuild, dir, language, bsdtar).CombinedOutput(); err != nil {
				t.Fatalf("second build: %v\n%s", err, out)
			}
			if out, err := exec.Command("cmp", first, filepath.Join(dir, "out", filepath.Base(first))).CombinedOutput(); err != nil {
				t.Errorf("the two builds differ: %v\n%s", err, out)
			}
		})
	}
}

func TestEmptyPackageIsAnError(t *testing.T) {
	const build = `cp -R ../../scripts "$0" && cd "$0" && mkdir -p clients/python && touch clients/python/README.md && scripts/build-packages out python`
	t.Parallel()
	if out, err := exec.Command("sh", "-c", build, t.TempDir()).CombinedOutput(); err == nil || !strings.Contains(string(out), "would be empty") {
		t.Errorf("got %v, want a refusal:\n%s", err, out)
	}
}
