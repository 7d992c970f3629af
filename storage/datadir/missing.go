package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"qserver/internal/fspath"
	"qserver/storage/ulog"
)

// Extent says how far the store in a data directory reaches. A cluster node compares it with its Raft log.
type Extent struct {
	LSN     uint64 // of the last record
	Written bool   // the update log has received records since the store was created or installed from a snapshot
	Absent  bool   // there is no tree and no record
}

// TreeMissing reports whether dir has no tree.
func TreeMissing(dir string) bool {
	_, err := os.Lstat(TreePath(dir))
	return errors.Is(err, fs.ErrNotExist)
}

// CheckWithoutTree reads the update log of a directory that has no tree file, and returns how far its records reach.
// The error wraps ErrTreeMissing if the log cannot rebuild the tree. A directory without a log counts as empty.
func CheckWithoutTree(dir string, disk ulog.FS) (extent Extent, err error) {
	// Without a tree, no record has been applied, so read the log from its very beginning.
	var beforeFirstRecord ulog.Position
	var startOfLog ulog.Place
	_, err = ulog.Check(LogPath(dir), disk, beforeFirstRecord, startOfLog, func(record *ulog.Record) error {
		extent.LSN = record.LSN
		return nil
	})
	extent.Written = extent.LSN > 0
	extent.Absent = extent.LSN == 0 // neither a tree nor a record

	// A rebuild needs every record. A log whose first records were deleted also shows up as corrupt.
	if _, corrupt := errors.AsType[*ulog.CorruptError](err); corrupt {
		return extent, fmt.Errorf("%w: %s: %w", ErrCorrupt, TreePath(dir), ErrTreeMissing)
	}
	if errors.Is(err, fs.ErrNotExist) {
		return extent, nil
	}
	return extent, err
}

// ErrTreeMissing is wrapped, together with ErrCorrupt, by the error for a directory that has lost its tree.
var ErrTreeMissing = errors.New("the tree is missing, and the update log cannot rebuild it")

// hasRemains reports whether dir has log segments or cluster state, which identify a data directory even if its tree
// is lost.
func hasRemains(dir string) (bool, error) {
	segments, err := os.ReadDir(LogPath(dir))
	if len(segments) > 0 {
		return true, nil
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return false, err
	}

	return fspath.Exists(filepath.Join(dir, ClusterName))
}

// AcquireCorrupt locks an existing data directory for a check or repair. Unlike AcquireExisting, it accepts one that
// has lost its tree.
func AcquireCorrupt(dir string) (*Lock, error) {
	hasTree, err := fspath.Taken(TreePath(dir))
	if err != nil {
		return nil, err
	}
	if hasTree {
		return AcquireExisting(dir)
	}

	lostItsTree, err := hasRemains(dir)
	if err != nil {
		return nil, err
	}
	if !lostItsTree {
		return AcquireExisting(dir) // says why this is no data directory
	}

	if err := RefuseUnfinishedRestore(dir); err != nil {
		return nil, err
	}
	return Acquire(dir)
}

// BeforeRepair is the advice that precedes any advice to repair: files that are put back afterwards no longer fit.
const BeforeRepair = "a repair makes the loss permanent, so first put back any missing files, or promote a slave that is up to date"
