package storage

import (
	"errors"
	"io/fs"
	"os"

	"qserver/storage/datadir"
)

// Locking: these methods need no lock, and do I/O, so the index must not be locked. enableFileRemovalCheck runs before
// the background loops start; the timekeeper's goroutine calls the others.

// Writes and fsyncs of an open file still succeed after it is deleted, so the store checks every second that its files
// have their names. If they do not, it refuses enqueues but keeps running: its descriptors may be the only way left to
// read the messages. It also stops rewriting and releasing files, because their paths may now belong to other data.

// ErrFilesRemoved is returned by enqueues while the data directory, the tree or the update log is not at its path.
var ErrFilesRemoved = errors.New("the data files were removed or moved")

// SaveBacklog is the advice for ErrFilesRemoved.
const SaveBacklog = "do not stop this server, which may have the only copy of its messages: first run qserver backup FILE, " +
	"then restore that into a new directory"

// enableFileRemovalCheck enables checkFilesPresent, unless the log is on a simulated file system.
func (a *admission) enableFileRemovalCheck() {
	if _, err := os.Stat(a.ulog.ActivePath()); errors.Is(err, fs.ErrNotExist) {
		return // the log is not on the real file system
	}

	a.checksFiles = true
	a.logDir, _ = os.Stat(datadir.LogPath(a.dir)) // after an error, missingFile tries again
}

// missingFile returns a path that no longer leads to the store's data, or "". Other errors, such as EIO, prove nothing.
func (a *admission) missingFile() string {
	if datadir.TreeMissing(a.dir) {
		return datadir.TreePath(a.dir)
	}

	logPath := datadir.LogPath(a.dir)
	info, err := os.Stat(logPath)
	if err == nil && a.logDir == nil {
		a.logDir = info
	}
	logDirReplaced := err == nil && !os.SameFile(info, a.logDir)
	if logDirReplaced {
		return logPath
	}

	// The log may move to a new segment and delete this one during Stat, so check afterwards that it is still active.
	segment := a.ulog.ActivePath()
	_, err = os.Stat(segment)
	if errors.Is(err, fs.ErrNotExist) && segment == a.ulog.ActivePath() {
		return segment
	}
	return ""
}

// checkFilesPresent checks whether the data files are still at their paths, records that in a.filesRemoved, and logs
// any change. It may wait for the disk.
func (a *admission) checkFilesPresent() {
	if !a.checksFiles {
		return
	}

	path := a.missingFile()
	removed := path != ""
	wasRemoved := a.filesRemoved.Swap(removed)
	if removed == wasRemoved {
		return
	}

	if removed {
		a.log.Error("the data files were removed or moved: enqueues are refused", "file", path, "advice", SaveBacklog)
		a.wake() // so that waiting enqueues fail too
	} else {
		a.log.Info("the data files are back: accepting enqueues", "dir", a.dir)
	}
}
