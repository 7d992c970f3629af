package repocheck

import (
	"io/fs"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// TestSourceFileTables compares the section "Source files" of the largest packages' comments with their directories.
func TestSourceFileTables(t *testing.T) {
	for _, dir := range []string{"storage", "storage/queue"} {
		_, table, _ := strings.Cut(read(t, dir+"/doc.go"), "// # Source files\n")
		table, _, _ = strings.Cut(table, "// # ")
		listed := regexp.MustCompile(`\w+\.go\b`).FindAllString(table, -1)
		for _, name := range listed {
			if !exists(repo, path.Join(dir, name), "") {
				t.Errorf("%s/doc.go lists %s, which does not exist", dir, name)
			}
		}

		files, err := fs.Glob(repo, dir+"/*.go")
		if err != nil {
			t.Fatal(err)
		}
		for _, file := range files {
			name := path.Base(file)
			if name != "doc.go" && !strings.HasSuffix(name, "_test.go") && !slices.Contains(listed, name) {
				t.Errorf(`add %s to the table "Source files" in %s/doc.go`, name, dir)
			}
		}
	}
}
