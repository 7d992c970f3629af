package setup

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"qserver/storage/ulog"
)

// A transaction replaces several files of a directory at once. Even if it is killed, a reader finds either all the old
// files or all the new ones. No system call renames several files, so it briefly reaches them through one link:
//
//	users -> .update/current/users
//	ca.pem -> .update/current/ca.pem
//	.update/current -> old, which has hard links to the old files, and then new
//
// Call add for each file, commit, perhaps rollBack, and always finish, which leaves regular files again. The caller
// holds the directory's lock, and first calls finish for any transaction that was interrupted.
type transaction struct {
	dir   string
	names []string // the files that have been added
}

const (
	transactionDir = ".update"
	oldVersion     = "old"
	newVersion     = "new"
	currentVersion = "current"
)

// path returns a path in the transaction's own directory.
func (t *transaction) path(elements ...string) string {
	return filepath.Join(t.dir, transactionDir, filepath.Join(elements...))
}

// add prepares the new version of a file, as writeFile would write it. Readers do not see it yet.
func (t *transaction) add(name string, content []byte, mode fs.FileMode, group int) error {
	if err := t.makeDirectories(); err != nil {
		return err
	}

	path := filepath.Join(t.dir, name)
	old, err := os.Lstat(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	if err == nil {
		if err := os.Link(path, t.path(oldVersion, name)); err != nil {
			return err
		}

		// A link in the new version lets writeFile keep the old file's owner and mode, unless these expose a secret.
		const others = 0o007
		if old.Mode()&others&^mode == 0 {
			if err := os.Link(path, t.path(newVersion, name)); err != nil {
				return err
			}
		}
	}

	t.names = append(t.names, name)
	return writeFile(t.path(newVersion, name), content, mode, group)
}

// makeDirectories creates the transaction's directories for its first file. The service must be able to enter them.
func (t *transaction) makeDirectories() error {
	if len(t.names) > 0 {
		return nil
	}

	for _, dir := range []string{t.path(), t.path(oldVersion), t.path(newVersion)} {
		if err := os.Mkdir(dir, 0o755); err != nil {
			return err
		}
		if err := os.Chmod(dir, 0o755); err != nil { // whatever the umask
			return err
		}
	}
	return nil
}

// commit durably switches to the new files. After an error, call rollBack.
func (t *transaction) commit() error {
	if len(t.names) == 0 {
		return nil
	}

	if err := t.switchTo(oldVersion); err != nil {
		return err
	}
	if err := syncDirectories(t.path(oldVersion), t.dir); err != nil {
		return err
	}

	for _, name := range t.names {
		if err := t.link(linkTarget(name), filepath.Join(t.dir, name)); err != nil {
			return err
		}
	}
	if err := syncDirectories(t.dir); err != nil {
		return err
	}

	return t.switchTo(newVersion)
}

// rollBack durably switches to the old files.
func (t *transaction) rollBack() error {
	if len(t.names) == 0 {
		return nil
	}
	return t.switchTo(oldVersion)
}

func (t *transaction) switchTo(version string) error {
	if err := t.link(version, t.path(currentVersion)); err != nil {
		return err
	}
	return syncDirectories(t.path())
}

// link atomically makes path a symbolic link to target.
func (t *transaction) link(target, path string) error {
	temp := t.path("link")
	if err := removeIfExists(temp); err != nil {
		return err
	}

	if err := os.Symlink(target, temp); err != nil {
		return err
	}
	return os.Rename(temp, path)
}

// linkTarget returns where a file's symbolic link points during a transaction.
func linkTarget(name string) string { return filepath.Join(transactionDir, currentVersion, name) }

// finish replaces each link with the file to which it points, and removes the other version. It changes no content.
func (t *transaction) finish() error {
	// The choice of the version must be durable before any file depends on it.
	err := syncDirectories(t.path())
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}

	entries, err := os.ReadDir(t.dir)
	if err != nil {
		return err
	}
	for _, entry := range entries {
		if entry.Type() != fs.ModeSymlink {
			continue
		}
		if err := t.replaceLink(entry.Name()); err != nil {
			return err
		}
	}

	if err := syncDirectories(t.dir); err != nil {
		return err
	}
	return os.RemoveAll(t.path())
}

// replaceLink replaces a symbolic link with its file, unless the link is the operator's.
func (t *transaction) replaceLink(name string) error {
	path := filepath.Join(t.dir, name)
	target, err := os.Readlink(path)
	if err != nil || target != linkTarget(name) {
		return err
	}

	err = os.Rename(t.path(currentVersion, name), path)
	if errors.Is(err, fs.ErrNotExist) { // the old version lacks this file
		return os.Remove(path)
	}
	return err
}

func syncDirectories(dirs ...string) error {
	for _, dir := range dirs {
		if err := (ulog.OS{}).SyncDir(dir); err != nil {
			return err
		}
	}
	return nil
}
