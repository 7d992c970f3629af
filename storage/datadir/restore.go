package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"qserver/internal/fspath"
	"qserver/storage/ulog"
)

var (
	// ErrNotEmpty is wrapped by the error for a restore into a directory that has other files.
	ErrNotEmpty = errors.New("the directory is not empty")
	// ErrUnfinishedRestore is wrapped by the error for a directory whose restore is running or was killed.
	ErrUnfinishedRestore = errors.New("a restore into this directory has not finished")
)

// RefuseUnfinishedRestore returns an error that wraps ErrUnfinishedRestore if a restore into dir is running or was
// killed. A server would otherwise start there without its messages.
func RefuseUnfinishedRestore(dir string) error {
	unfinished, err := fspath.Taken(filepath.Join(dir, restoringFile))
	if err != nil {
		return err
	}
	if unfinished {
		return fmt.Errorf("%w: run qserver restore again", ErrUnfinishedRestore)
	}
	return nil
}

// Restore is a data directory that is receiving its tree. Write and verify File, and call Commit. Always call Close.
type Restore struct {
	File *os.File

	dir       string
	created   []string // directories, innermost first
	lock      *Lock
	committed bool
}

// BeginRestore locks dir, which must be missing or empty. It may contain lost+found and the remains of a killed restore.
func BeginRestore(dir string) (*Restore, error) {
	r := &Restore{dir: dir}
	if err := r.begin(); err != nil {
		return nil, errors.Join(err, r.Close())
	}
	return r, nil
}

// begin creates and locks the directory, and durably creates r.File in it.
func (r *Restore) begin() error {
	r.created = missingDirs(r.dir)
	if err := (ulog.OS{}).MkdirAll(r.dir); err != nil {
		return err
	}

	// Check before Acquire, which writes a file, and again under the lock, because another process may have come first.
	if err := r.checkEmpty(); err != nil {
		return err
	}
	lock, err := Acquire(r.dir)
	if err != nil {
		return err
	}
	if err := r.checkEmpty(); err != nil {
		return errors.Join(err, lock.Close())
	}
	r.lock = lock

	path := filepath.Join(r.dir, restoringFile)
	r.File, err = os.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_TRUNC|syscall.O_NOFOLLOW, 0o600)
	if err != nil {
		return err
	}
	return ulog.OS{}.SyncDir(r.dir)
}

// missingDirs returns the directories that MkdirAll would create for dir, innermost first.
func missingDirs(dir string) (missing []string) {
	path := filepath.Clean(dir)
	for path != filepath.Dir(path) { // stops at "/" or "."
		if _, err := os.Lstat(path); !errors.Is(err, fs.ErrNotExist) {
			break
		}

		missing = append(missing, path)
		path = filepath.Dir(path)
	}
	return missing
}

// checkEmpty returns an error that wraps ErrNotEmpty if the directory contains anything but lost+found and the files
// that a restore creates.
func (r *Restore) checkEmpty() error {
	entries, err := os.ReadDir(r.dir)
	for _, entry := range entries {
		name := entry.Name()
		belongsToRestore := name == lockFile || strings.HasPrefix(name, restoringFile)
		if !belongsToRestore && name != "lost+found" {
			return fmt.Errorf("%w: it contains %q", ErrNotEmpty, name)
		}
	}
	return err
}

// removeScratch removes the files that were made from File, such as by a repair.
func (r *Restore) removeScratch() error {
	entries, err := os.ReadDir(r.dir)
	for _, entry := range entries {
		if strings.HasPrefix(entry.Name(), restoringFile+".") {
			path := filepath.Join(r.dir, entry.Name())
			err = errors.Join(err, os.Remove(path))
		}
	}
	return err
}

// Commit syncs the restored file, and renames it into place as the data directory's tree file.
func (r *Restore) Commit() error {
	if err := errors.Join(r.File.Sync(), r.removeScratch()); err != nil {
		return err
	}

	// A repair may have replaced r.File with another file of the same name.
	err := Install(r.File.Name(), TreePath(r.dir))
	r.committed = err == nil
	return err
}

// Close unlocks the directory. Without a Commit, it removes everything that the restore has created, and an error means
// that some of it may remain. After a Commit, an error does not affect the restored data.
func (r *Restore) Close() (err error) {
	if r.File != nil {
		err = r.File.Close()
	}

	if r.lock != nil {
		if !r.committed {
			err = errors.Join(err, r.removeScratch(), removeAll(r.dir, treeFile, restoringFile, lockFile))
		}
		err = errors.Join(err, r.lock.Close())
	}

	if !r.committed {
		for _, dir := range r.created {
			_ = os.Remove(dir) // another process may be using it by now
		}
	}
	return err
}
