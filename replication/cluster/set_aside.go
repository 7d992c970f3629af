package cluster

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"qserver/internal/fspath"
	"qserver/storage/datadir"
	"qserver/storage/ulog"
)

// Locking: nothing here takes a lock, not even that of a directory. The node and its store must be closed before their
// data is moved. Functions that only read the directory may be called at any time.

// asideKind says why a node's data was set aside. The data moves to KIND.part in the data directory, which is then
// renamed to KIND-TIME. After a crash Open completes that.
type asideKind string

const (
	unusableDirs asideKind = datadir.AsidePrefix    // nothing suggests that the cluster lacks any of the records
	divergedDirs asideKind = datadir.DivergedPrefix // the cluster may lack some of the records
)

// stagingDir returns the temporary subdirectory of dir that collects the node's files while they are being archived.
func (k asideKind) stagingDir(dir string) string { return filepath.Join(dir, string(k)+".part") }

// interruptedMove returns the kind of the move that was begun in the data directory dir but not completed, or "".
func interruptedMove(dir string) (asideKind, error) {
	for _, kind := range []asideKind{divergedDirs, unusableDirs} {
		begun, err := fspath.Exists(kind.stagingDir(dir))
		if err != nil {
			return "", err
		}
		if begun {
			return kind, nil
		}
	}
	return "", nil
}

// list returns the paths of the archives of this kind in the data directory dir, oldest first.
func (k asideKind) list(dir string) (paths []string, err error) {
	entries, err := os.ReadDir(dir) // sorted by name, and so by the time in KIND-DATE-TIME
	for _, dirEntry := range entries {
		if dirEntry.IsDir() && strings.HasPrefix(dirEntry.Name(), string(k)+"-") {
			paths = append(paths, filepath.Join(dir, dirEntry.Name()))
		}
	}

	return paths, err
}

// moveToStagingDir durably moves the node's files from the data directory dir into a temporary subdirectory, as the
// first step of archiving them. It can be repeated after a crash.
func (k asideKind) moveToStagingDir(dir string) error {
	staging := k.stagingDir(dir)
	if err := os.Mkdir(staging, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	if err := (ulog.OS{}).SyncDir(dir); err != nil {
		return err
	}

	for _, name := range datadir.SetAsideNames() {
		err := os.Rename(filepath.Join(dir, name), filepath.Join(staging, name))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("set %s aside: %w", name, err)
		}
	}

	return errors.Join(ulog.OS{}.SyncDir(staging), ulog.OS{}.SyncDir(dir))
}

// moveAside archives the node's data in a new subdirectory of dir, named KIND-DATE-TIME, and returns its path.
func (k asideKind) moveAside(dir string) (string, error) {
	if err := k.moveToStagingDir(dir); err != nil {
		return "", err
	}

	// If the name is taken, try that of the next second.
	for timestamp := time.Now().UTC(); ; timestamp = timestamp.Add(time.Second) {
		path := filepath.Join(dir, string(k)+timestamp.Format("-20060102-150405"))
		err := os.Rename(k.stagingDir(dir), path)
		if errors.Is(err, fs.ErrExist) {
			continue
		}
		if err != nil {
			return "", err
		}

		return path, ulog.OS{}.SyncDir(dir)
	}
}

// setAsideRecently reports whether SetAside has moved data in the last hour. If the snapshot that replaced that data is
// corrupt too, another one will not help.
func setAsideRecently(dir string) (bool, error) {
	paths, err := unusableDirs.list(dir)
	if err != nil {
		return false, err
	}

	for _, path := range paths {
		info, err := os.Stat(path)
		if err != nil {
			return false, err
		}
		if time.Since(info.ModTime()) < time.Hour {
			return true, nil
		}
	}

	return false, nil
}

// maxUnusable bounds the directories of unusable data, so that a recurring fault does not add them forever.
const maxUnusable = 8

// SetAside moves the data of a stopped server into a new directory within its data directory, and returns that path.
// The server then starts empty, with a new identity. Nothing is ever deleted, because unreadable data cannot be
// compared with the cluster's. It fails if data was set aside too often, or recently on a disk that is short of space.
func SetAside(dir string) (aside string, err error) {
	old, err := unusableDirs.list(dir)
	if err != nil {
		return "", err
	}
	if len(old) >= maxUnusable {
		return "", fmt.Errorf("data was already set aside %d times: check the disk, and move %s-* elsewhere",
			len(old), filepath.Join(dir, string(unusableDirs)))
	}

	recently, err := setAsideRecently(dir)
	if err != nil {
		return "", err
	}

	// If the size of the tree or the free space is unknown, assume that there is room.
	tree, statErr := os.Stat(datadir.TreePath(dir))
	if statErr == nil && recently {
		freeBytes, _, spaceErr := datadir.Space(dir)
		shortOfSpace := spaceErr == nil && freeBytes < 2*tree.Size()
		if shortOfSpace {
			return "", fmt.Errorf("data was set aside recently, and another copy would fill the disk: "+
				"check the disk, and move %s-* elsewhere", filepath.Join(dir, string(unusableDirs)))
		}
	}

	return unusableDirs.moveAside(dir)
}

// SetAsideFor moves the data of a node that has stopped with the error cause into a new subdirectory of dir, and
// returns that path. If the node may have records that the cluster lacks, Node.Status reports a fault until an operator
// removes the subdirectory. Otherwise it behaves like SetAside.
func SetAsideFor(dir string, cause error) (aside string, err error) {
	mayHaveUniqueRecords := errors.Is(cause, errForked) || errors.Is(cause, errStoreAhead)
	if mayHaveUniqueRecords {
		return divergedDirs.moveAside(dir)
	}

	return SetAside(dir)
}

// finishSetAside finishes archiving the node's data, if a crash has interrupted SetAside or SetAsideFor.
func finishSetAside(dir string) error {
	kind, err := interruptedMove(dir)
	if err != nil || kind == "" {
		return err
	}

	_, err = kind.moveAside(dir)
	return err
}
