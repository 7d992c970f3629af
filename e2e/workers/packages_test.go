//go:build e2e

package workers

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"qserver/internal/testsupport/harness"
)

// The second build has another path, umask, time zone and modification times.
func TestPackageFilesAreReproducible(t *testing.T) {
	const rebuild = `umask 077 && cp -R ../../clients ../../scripts ../../go.mod "$0" && cd "$0" && TZ=Asia/Tokyo scripts/build-packages out "$1"`
	t.Parallel()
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
			if out, err := exec.Command("sh", "-c", rebuild, dir, language).CombinedOutput(); err != nil {
				t.Fatalf("second build: %v\n%s", err, out)
			}
			if out, err := exec.Command("cmp", first, filepath.Join(dir, "out", filepath.Base(first))).CombinedOutput(); err != nil {
				t.Errorf("the two builds differ: %v\n%s", err, out)
			}
		})
	}
}
