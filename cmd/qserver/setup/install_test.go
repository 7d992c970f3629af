package setup

import (
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"qserver/e2e/support/testmode"
)

// TestInterruptedDirectoryIsCompleted checks that a repeated installation sets the mode that the first could not.
func TestInterruptedDirectoryIsCompleted(t *testing.T) {
	path := filepath.Join(t.TempDir(), "data")
	if err := os.Mkdir(filepath.Join(filepath.Dir(path), ".data.new"), 0o755); err != nil { // as a kill leaves it
		t.Fatal(err)
	}

	self := &syscall.Credential{Uid: uint32(os.Getuid()), Gid: uint32(os.Getgid())}
	if err := makeDirectory(path, 0o750, self); err != nil {
		t.Fatal(err)
	}

	info, err := os.Stat(path)
	if err != nil {
		t.Fatal(err)
	}
	if info.Mode().Perm() != 0o750 {
		t.Errorf("got the mode %v, want 0750", info.Mode())
	}
	if got := namesIn(t, filepath.Dir(path)); !slices.Equal(got, []string{"data"}) {
		t.Errorf("got the entries %q, want only data", got)
	}
}

func TestRestoredDataIsGivenToTheService(t *testing.T) {
	testmode.NeedRoot(t, "give files away")

	n := newTestNode(t)
	n.user = &syscall.Credential{Uid: 4321, Gid: 4321}
	tree := filepath.Join(n.dataPath(), "tree")
	outside := filepath.Join(n.root, "outside")
	n.save(tree, "")
	n.save(outside, "")
	n.must(os.Symlink(outside, filepath.Join(n.dataPath(), "link")))

	n.must(installMissingFiles(n.prepare(), installedFiles{missing: nodeFiles}, n.machine, reporter{}))

	for path, want := range map[string]uint32{n.dataPath(): 4321, tree: 4321, outside: 0} {
		info, err := os.Stat(path)
		n.must(err)
		if got := info.Sys().(*syscall.Stat_t).Uid; got != want {
			t.Errorf("%s belongs to the user %d, want %d", path, got, want)
		}
	}
}

func TestLeftoversAreRemoved(t *testing.T) {
	target := &machine{root: t.TempDir()}
	if err := target.makeDirectories(); err != nil {
		t.Fatal(err)
	}

	kept := []string{".secret-old", configFile, secretFile}
	leftovers := []string{tempPrefix(secretFile) + "1", tempPrefix(candidateFile) + "2", candidateFile}
	for _, name := range append(leftovers, kept...) {
		if err := os.WriteFile(target.configPath(name), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}

	if err := target.removeLeftovers(); err != nil {
		t.Fatal(err)
	}
	if got := namesIn(t, target.configPath("")); !slices.Equal(got, kept) {
		t.Errorf("got the files %q, want %q", got, kept)
	}
}

func namesIn(t *testing.T, dir string) (names []string) {
	t.Helper()
	entries, err := os.ReadDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	for _, entry := range entries {
		names = append(names, entry.Name())
	}
	return names
}
