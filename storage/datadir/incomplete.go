package datadir

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"qserver/storage/ulog"
)

// MarkIncomplete durably notes that the data in dir may lack acknowledged records. The mark is a file, which releases
// before 1.9 ignore. This function leaves it empty, so it needs no free block.
func MarkIncomplete(dir string, disk ulog.FS) error { return writeMark(dir, disk, "") }

// MarkUnsynced is MarkIncomplete for data that is complete for as long as the page cache survives: see
// UnmarkIfCacheSurvived.
func MarkUnsynced(dir string, disk ulog.FS) error {
	if _, isReal := disk.(ulog.OS); !isReal {
		return MarkIncomplete(dir, disk)
	}
	return writeMark(dir, disk, cacheID(dir))
}

// writeMark makes the mark durable, but not its content, which matters only while the page cache survives.
func writeMark(dir string, disk ulog.FS, content string) error {
	file, err := disk.OpenFile(filepath.Join(dir, incompleteMarker), os.O_RDWR|os.O_CREATE|os.O_TRUNC)
	if err != nil {
		return err
	}
	if content != "" {
		_, _ = file.WriteAt([]byte(content), 0) // if this fails, as on a full disk, the mark is unconditional
	}
	return errors.Join(file.Close(), disk.SyncDir(dir))
}

// UnmarkIfCacheSurvived removes the mark of MarkUnsynced if only the process that wrote it has ended, so that all its
// writes are still there. Call it before opening the log, which replaces the last segment.
func UnmarkIfCacheSurvived(dir string, disk ulog.FS) error {
	content, err := os.ReadFile(filepath.Join(dir, incompleteMarker))
	if err != nil || len(content) == 0 {
		return nil // if in doubt, the mark stays
	}

	// The kernel may have failed to write pages back, and dropped them. It reports that only once, to the next fsync.
	// So check even if the ID differs: it may differ only for this process, such as a defrag in a container.
	if ulog.SyncSegments(disk, LogPath(dir)) != nil {
		return MarkIncomplete(dir, disk) // opening the log reports a fault that lasts
	}
	if string(content) != cacheID(dir) {
		return nil
	}
	return UnmarkIncomplete(dir, disk)
}

// MarkIncompleteIfCopied marks dir if it has no update log, although its tree has records up to treeLSN. That tree is a
// copy from some time ago. Call it before opening the log, which removes the evidence.
func MarkIncompleteIfCopied(dir string, disk ulog.FS, treeLSN uint64) error {
	if treeLSN == 0 {
		return nil
	}

	logFiles, err := disk.ReadDir(LogPath(dir))
	if errors.Is(err, fs.ErrNotExist) {
		err = disk.MkdirAll(dir)
	}
	if err != nil || len(logFiles) > 0 {
		return err
	}
	return MarkIncomplete(dir, disk)
}

// IsMarkedIncomplete reports whether dir has the mark of MarkIncomplete.
func IsMarkedIncomplete(dir string, disk ulog.FS) (bool, error) {
	names, err := disk.ReadDir(dir)
	return slices.Contains(names, incompleteMarker), err
}

// UnmarkIncomplete durably removes the mark of MarkIncomplete, if there is one.
func UnmarkIncomplete(dir string, disk ulog.FS) error {
	err := disk.Remove(filepath.Join(dir, incompleteMarker))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	return disk.SyncDir(dir)
}
