// Package golden compares a test's output with a file in testdata. See [Equal].
package golden

import (
	"bytes"
	"flag"
	"os"
	"path/filepath"
	"testing"
)

// Update is the test flag -update, which makes Equal rewrite the files. Review the result with git diff.
var Update = flag.Bool("update", false, "rewrite the golden files of testdata")

// Equal fails the test if got differs from the named file in testdata.
func Equal(t *testing.T, file string, got []byte) {
	t.Helper()

	path := filepath.Join("testdata", file)
	if *Update {
		if err := os.WriteFile(path, got, 0o644); err != nil {
			t.Fatal(err)
		}
	}

	want, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(got, want) {
		t.Errorf("%s: got\n%s\nwant\n%s", file, got, want)
	}
}
