package cluster

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
)

// TestDivergedDataIsKept: neither a crash nor data that is set aside before or afterwards removes diverged records.
func TestDivergedDataIsKept(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "data[1]")
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(os.Mkdir(dir, 0o700))
	tree := filepath.Join(dir, "tree")
	for i, why := range []error{errCorrupt, errForked, errForked, ErrDiverged} {
		must(os.WriteFile(tree, []byte{byte(i)}, 0o600))
		_, err := SetAsideFor(dir, why)
		must(err)
	}
	must(os.WriteFile(tree, []byte{4}, 0o600))
	must(os.Mkdir(divergedDirs.stagingDir(dir), 0o700))
	if !IsMember(dir) {
		t.Error("after a crash the directory is taken for a single server's")
	}
	must(finishSetAside(dir))
	for kind, want := range map[asideKind][]byte{unusableDirs: {0, 3}, divergedDirs: {1, 2, 4}} {
		var got []byte
		paths, err := kind.list(dir)
		must(err)
		for _, path := range paths {
			b, err := os.ReadFile(filepath.Join(path, "tree"))
			must(err)
			got = append(got, b...)
		}
		if !slices.Equal(got, want) {
			t.Errorf("%s: got the trees %v, want %v", kind, got, want)
		}
	}
}

func TestSetAsideIsBounded(t *testing.T) {
	dir := t.TempDir()
	tree := filepath.Join(dir, "tree")
	for i := range maxUnusable + 1 {
		if err := os.WriteFile(tree, nil, 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := SetAside(dir); (err != nil) != (i == maxUnusable) {
			t.Fatalf("call %d: %v", i+1, err)
		}
	}
	kept, _ := unusableDirs.list(dir)
	if _, err := os.Stat(tree); err != nil || len(kept) != maxUnusable {
		t.Errorf("data was deleted: %v, %q", err, kept)
	}
}

// TestUnreadableStagingDir checks that no server starts on data of which a part may have been moved away. A link to
// itself stands in for an I/O error.
func TestUnreadableStagingDir(t *testing.T) {
	for _, kind := range []asideKind{unusableDirs, divergedDirs} {
		dir := t.TempDir()
		if err := os.Symlink(kind.stagingDir(dir), kind.stagingDir(dir)); err != nil {
			t.Fatal(err)
		}

		if err := finishSetAside(dir); !errors.Is(err, syscall.ELOOP) {
			t.Errorf("%s: finishSetAside returned %v, want %v", kind, err, syscall.ELOOP)
		}
		if !IsMember(dir) {
			t.Errorf("%s: IsMember returned false, want true", kind)
		}
	}
}
