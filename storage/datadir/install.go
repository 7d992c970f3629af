package datadir

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"qserver/internal/fspath"
	"qserver/storage/ulog"
)

// Discard deletes the store in a data directory that no server has open, so that the next start as a slave fetches a
// snapshot. It keeps entries that are not in discardedNames. If a crash interrupts Discard, the next start completes
// it. Discard acquires the directory's Lock, so the caller must not hold it.
func Discard(dir string) error {
	lock, err := AcquireExisting(dir)
	if err != nil {
		return err
	}
	defer lock.Close()

	// Make the marker durable before deleting anything, so that a half-deleted store is never opened.
	if err := fspath.MkdirAll(filepath.Join(dir, discardMarker), 0o700); err != nil {
		return err
	}
	if err := (ulog.OS{}).SyncDir(dir); err != nil {
		return err
	}

	return finishDiscard(dir)
}

// AcquireForRejoin is AcquireExisting, but also accepts a data directory whose tree an earlier qserver rejoin has
// deleted. That leaves the lock file and the exported records.
func AcquireForRejoin(dir string) (*Lock, error) {
	lock, notFound := AcquireExisting(dir)
	if !errors.Is(notFound, os.ErrNotExist) {
		return lock, notFound
	}

	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}

	isLock := func(entry os.DirEntry) bool { return entry.Name() == lockFile }
	isExport := func(entry os.DirEntry) bool { return strings.HasPrefix(entry.Name(), OwnRecordsPrefix) }
	if !slices.ContainsFunc(entries, isLock) || !slices.ContainsFunc(entries, isExport) {
		return nil, notFound
	}
	return Acquire(dir)
}

// finishDiscard completes a Discard, if one is in progress. The caller must hold the directory's Lock.
func finishDiscard(dir string) error {
	inProgress, err := fspath.Exists(filepath.Join(dir, discardMarker))
	if err != nil || !inProgress {
		return err
	}

	if err := removeAll(dir, discardedNames...); err != nil {
		return err
	}

	// The marker goes last, so that the next start tries again after a crash.
	return removeAll(dir, discardMarker)
}

// removeAll durably removes the named files and subdirectories of dir.
func removeAll(dir string, names ...string) error {
	for _, name := range names {
		if err := os.RemoveAll(filepath.Join(dir, name)); err != nil {
			return err
		}
	}

	return ulog.OS{}.SyncDir(dir)
}

// Prepare completes an interrupted Discard, installs a received snapshot, and deletes unfinished transfers. Call it
// with the directory's Lock held, before opening the tree or the log. fs is the log's file system.
func Prepare(dir string, fs ulog.FS, log *slog.Logger) error {
	if err := RefuseUnfinishedRestore(dir); err != nil {
		return err
	}
	if err := finishDiscard(dir); err != nil {
		return err
	}

	hasSnapshot, err := fspath.Exists(IncomingTree(dir))
	if err != nil {
		return err
	}
	if hasSnapshot {
		// The slaves' positions refer to the log that is being removed. After a crash, all these steps run again.
		logErr := removeLog(LogPath(dir), fs)
		slavesErr := removeAll(dir, slavesFile)
		if err := errors.Join(logErr, slavesErr); err != nil {
			return fmt.Errorf("move the old data aside for the snapshot: %w", err)
		}

		if err := Install(IncomingTree(dir), TreePath(dir)); err != nil {
			return fmt.Errorf("install the snapshot: %w", err)
		}
		log.Info("snapshot from the master installed")
	}

	incomingErr := os.RemoveAll(filepath.Join(dir, incomingDir))
	outgoingErr := os.RemoveAll(OutgoingPath(dir))
	return errors.Join(incomingErr, outgoingErr)
}

// SnapshotReady reports whether dir has a snapshot for the next Prepare to install. It also returns false if the lookup
// fails, so do not rely on it where overlooking a snapshot would lose data.
func SnapshotReady(dir string) bool {
	_, err := os.Stat(IncomingTree(dir))
	return err == nil
}

// AcceptSnapshot lets the next Prepare install the snapshot at IncomingPart, which must be complete and verified.
func AcceptSnapshot(dir string) error {
	if err := os.Rename(IncomingPart(dir), IncomingTree(dir)); err != nil {
		return err
	}

	return ulog.OS{}.SyncDir(filepath.Join(dir, incomingDir))
}

// removeLog removes the files of the update log. The caller must hold the data directory's Lock, and the log must not
// be open.
func removeLog(path string, fs ulog.FS) error {
	// The directory may not exist yet. Create it, so that listing and syncing it need no special case.
	if err := fs.MkdirAll(path); err != nil {
		return err
	}

	// Remove as much as possible, even from an incomplete listing, and report all errors together.
	names, err := fs.ReadDir(path)
	for _, name := range names {
		removeErr := fs.Remove(filepath.Join(path, name))
		err = errors.Join(err, removeErr)
	}

	syncErr := fs.SyncDir(path)
	return errors.Join(err, syncErr)
}
