package repocheck

import (
	"io/fs"
	"strings"
	"testing"
)

// The test disks are exempt, because the suite portable needs them.
func TestPortableTagSelectsEveryOtherFile(t *testing.T) {
	err := fs.WalkDir(repo, ".", func(name string, _ fs.DirEntry, err error) error {
		exempt := strings.Contains(name, "/testdisk/") || strings.Contains(name, "/loopfs/")
		if strings.HasSuffix(name, "_other.go") && !exempt && !strings.HasPrefix(read(t, name), "//go:build !linux || portable\n") {
			t.Errorf("no test executes %s: give it the constraint !linux || portable", name)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}
