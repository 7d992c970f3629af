//go:build e2e

package system

import (
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
	"qserver/storage"
)

// stoppedFolder makes a data folder with messages, as a server leaves it; its log is damaged behind the tree's position.
func stoppedFolder(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	s, err := storage.Open(dir, storage.Options{})
	if err != nil {
		t.Fatal(err)
	}
	c := s.NewSession()
	for _, body := range []string{"first", "second", "third"} {
		if _, err := c.Enqueue([]byte("mail"), storage.PutRequest{Body: []byte(body), Priority: storage.DefaultPriority}); err != nil {
			t.Fatal(err)
		}
	}
	if err := c.Commit(); err != nil {
		t.Fatal(err)
	}
	c.Close()
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	return dir
}

// damageTree changes a byte of a message's row.
func damageTree(t *testing.T, dir string) {
	t.Helper()
	path := filepath.Join(dir, "tree")
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	i := strings.LastIndex(string(b), "second")
	if i < 0 {
		t.Fatal("the message is not in the tree")
	}
	b[i] ^= 1
	if err := os.WriteFile(path, b, 0o600); err != nil {
		t.Fatal(err)
	}
}

// TestCheckOfCopy shows that a copy, which is the tree alone, can be checked before a server starts with it.
func TestCheckOfCopy(t *testing.T) {
	store, err := storage.Open(stoppedFolder(t), storage.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer store.Close()
	dir := t.TempDir()
	if err := store.SnapshotTo(t.Context(), filepath.Join(dir, "tree")); err != nil {
		t.Fatal(err)
	}
	if out := harness.MustRun(t, "check", dir); !strings.Contains(out, "3 messages in 1 queue") {
		t.Errorf("check printed\n%s", out)
	}
}

// TestOfflineCommandsKeepOwner shows that the user who runs the server can still open its folder after root has worked on it.
func TestOfflineCommandsKeepOwner(t *testing.T) {
	testmode.NeedRoot(t, "act as another user")
	t.Parallel()
	const owner = 65534
	program := harness.Binary(t)
	for _, command := range []string{"check", "defrag", "repair", "ulog"} {
		t.Run(command, func(t *testing.T) {
			dir := stoppedFolder(t)
			if command == "repair" {
				damageTree(t, dir)
			}
			if err := os.Chmod(filepath.Join(dir, "tree"), 0o640); err != nil {
				t.Fatal(err)
			}
			if out, err := exec.Command("chown", "-R", "65534:65534", dir).CombinedOutput(); err != nil {
				t.Fatalf("chown: %v\n%s", err, out)
			}
			if err := os.Remove(filepath.Join(dir, "lock")); err != nil { // it is made anew
				t.Fatal(err)
			}
			if out, err := exec.Command(program, command, dir).CombinedOutput(); err != nil {
				t.Fatalf("%v\n%s", err, out)
			}
			err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
				if err != nil {
					return err
				}
				info, err := d.Info()
				if err != nil {
					return err
				}
				if s := info.Sys().(*syscall.Stat_t); s.Uid != owner || s.Gid != owner {
					t.Errorf("%s belongs to %d:%d now, want %d:%d", path, s.Uid, s.Gid, owner, owner)
				}
				if d.Name() == "tree" && info.Mode().Perm() != 0o640 {
					t.Errorf("the tree's mode is %v now, want 0640", info.Mode().Perm())
				}
				return nil
			})
			if err != nil {
				t.Fatal(err)
			}
		})
	}
}

// TestFileOfAnotherUser shows that a folder in which root has started a server is refused with what to do about it.
func TestFileOfAnotherUser(t *testing.T) {
	testmode.NeedRoot(t, "act as another user")
	t.Parallel()
	dir := stoppedFolder(t)
	if out, err := exec.Command("chown", "-R", "65534:65534", dir).CombinedOutput(); err != nil {
		t.Fatalf("chown: %v\n%s", err, out)
	}
	segments, err := filepath.Glob(filepath.Join(dir, "ulog", "*"))
	if err != nil || len(segments) == 0 {
		t.Fatal(segments, err)
	}
	for _, segment := range segments {
		if err := os.Chown(segment, 0, 0); err != nil {
			t.Fatal(err)
		}
	}
	out, err := exec.Command(harness.Binary(t), "check", dir).CombinedOutput()
	if want := "chown -R USER " + dir; err == nil || !strings.Contains(string(out), want) {
		t.Errorf("%v\n%s\nwant %q", err, out, want)
	}
}

// TestUnreadableCredentials shows that a server that can't read a file of root's says what to do about it.
func TestUnreadableCredentials(t *testing.T) {
	testmode.NeedRoot(t, "act as another user")
	t.Parallel()
	dir := t.TempDir()
	program, file := filepath.Join(dir, "qserver"), filepath.Join(dir, "file")
	built, err := os.ReadFile(harness.Binary(t))
	if err != nil {
		t.Fatal(err)
	}
	err = errors.Join(os.Chmod(filepath.Dir(dir), 0o755), os.Chmod(dir, 0o755), os.WriteFile(program, built, 0o755), os.WriteFile(file, nil, 0o600))
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"-auth-file", "-repl-secret-file", "-admin-ca"} {
		cmd := exec.CommandContext(t.Context(), program, name, file, "-data", filepath.Join(dir, "data"))
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 65534, Gid: 65534}}
		if out, err := cmd.CombinedOutput(); err == nil || !strings.Contains(string(out), "permission denied; the user who runs qserver must be able to read it") {
			t.Errorf("%s: %v\n%s", name, err, out)
		}
	}
}

// TestOfflineCommandsFollowNoLinks shows that a link in a data folder leads no command to a file elsewhere.
func TestOfflineCommandsFollowNoLinks(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct{ command, link string }{
		{"check", "lock"}, {"defrag", "lock"}, {"repair", "lock"}, {"ulog", "lock"},
		{"check", "tree"}, {"defrag", "tree"}, {"repair", "tree"},
		{"repair", "ulog/*.ulog"},
	} {
		t.Run(tt.command+" "+tt.link, func(t *testing.T) {
			dir := stoppedFolder(t)
			paths, err := filepath.Glob(filepath.Join(dir, tt.link))
			if err != nil || len(paths) == 0 {
				t.Fatalf("no %s in the folder (%v)", tt.link, err)
			}
			path, victim := paths[0], filepath.Join(t.TempDir(), "victim")
			if err := os.Rename(path, victim); err != nil {
				t.Fatal(err)
			}
			before, err := os.ReadFile(victim)
			if err != nil {
				t.Fatal(err)
			}
			if err := os.Symlink(victim, path); err != nil {
				t.Fatal(err)
			}
			_, err = harness.Run(t, tt.command, dir)
			if err == nil || !strings.Contains(err.Error(), path) || !strings.Contains(err.Error(), "symbolic link") {
				t.Errorf("got %v, want that %s is a link", err, path)
			}
			if after, err := os.ReadFile(victim); err != nil || string(after) != string(before) {
				t.Errorf("the file that %s leads to has changed (%v)", tt.link, err)
			}
		})
	}
}
