package testdisk

import (
	"bytes"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// Image holds the files of a directory, by their relative paths.
type Image map[string][]byte

// ReadImage reads all files below dir.
func ReadImage(t testing.TB, dir string) Image {
	t.Helper()

	image := make(Image)
	root := os.DirFS(dir)
	err := fs.WalkDir(root, ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if entry.IsDir() {
			return nil
		}

		image[name], err = fs.ReadFile(root, name)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}

	return image
}

// Write writes the files to a new temporary directory, and returns its path.
func (m Image) Write(t testing.TB) string {
	t.Helper()

	dir := t.TempDir()
	for name, content := range m {
		name = filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(name), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(name, content, 0o600); err != nil {
			t.Fatal(err)
		}
	}

	return dir
}

// Names returns the sorted paths of the files that have one of the prefixes.
func (m Image) Names(prefixes ...string) []string {
	lacksPrefix := func(name string) bool {
		for _, prefix := range prefixes {
			if strings.HasPrefix(name, prefix) {
				return false
			}
		}
		return true
	}

	names := slices.Sorted(maps.Keys(m))
	return slices.DeleteFunc(names, lacksPrefix)
}

// Replace returns a copy of m in which the files that have one of the prefixes come from other. If other is nil, those
// files are removed.
func (m Image) Replace(other Image, prefixes ...string) Image {
	result := maps.Clone(m)
	for _, name := range m.Names(prefixes...) {
		delete(result, name)
	}

	for _, name := range other.Names(prefixes...) {
		result[name] = other[name]
	}
	return result
}

// Loss is an image in which files are missing or outdated.
type Loss struct {
	Name  string
	Image Image
}

// Losses returns damaged copies of the data directory m, in which files are missing or come from the earlier snapshot
// older.
func (m Image) Losses(older Image) (losses []Loss) {
	for _, name := range m.Names("") { // the empty prefix selects every file
		losses = append(losses, m.withoutFiles("no "+name, name))
		if old, found := older[name]; found && !bytes.Equal(old, m[name]) {
			losses = append(losses, m.withFilesFrom("older "+name, older, name))
		}
	}

	logs := m.segmentsByDir()
	for _, dir := range slices.Sorted(maps.Keys(logs)) {
		losses = append(losses, m.copiesWithDamagedLog(older, dir, logs[dir])...)
	}
	return losses
}

// segmentsByDir returns the sorted paths of the log segments in each directory.
func (m Image) segmentsByDir() map[string][]string {
	logs := make(map[string][]string)
	for _, name := range m.Names("") {
		if path.Ext(name) == ".ulog" {
			dir := path.Dir(name)
			logs[dir] = append(logs[dir], name)
		}
	}
	return logs
}

// copiesWithDamagedLog returns copies of m in which the log in dir lacks several segments at either end, is missing, or
// comes from older.
func (m Image) copiesWithDamagedLog(older Image, dir string, segments []string) (losses []Loss) {
	// Start at 2, because Losses already removes each single file.
	for count := 2; count < len(segments); count++ {
		first := segments[:count]
		last := segments[len(segments)-count:]
		losses = append(losses,
			m.withoutFiles(fmt.Sprintf("%s without its first %d", dir, count), first...),
			m.withoutFiles(fmt.Sprintf("%s without its last %d", dir, count), last...),
		)
	}

	missingLog := m.withoutFiles("no "+dir, dir+"/")
	olderLog := m.withFilesFrom("older "+dir, older, dir+"/")
	return append(losses, missingLog, olderLog)
}

// withFilesFrom returns a named copy of m in which the files with these prefixes come from other, or are missing if it
// is nil.
func (m Image) withFilesFrom(name string, other Image, prefixes ...string) Loss {
	return Loss{
		Name:  strings.ReplaceAll(name, "/", ":"), // in a subtest's name, a slash would start another level
		Image: m.Replace(other, prefixes...),
	}
}

// withoutFiles returns a named copy of m that lacks the files with these prefixes.
func (m Image) withoutFiles(name string, prefixes ...string) Loss {
	return m.withFilesFrom(name, nil, prefixes...)
}
