package offline

import (
	"errors"
	"maps"
	"os"
	"slices"
	"strings"

	"qserver/storage/folder"
	"qserver/storage/schema"
	"qserver/storage/ulog"
)

// repairLog repairs the update log after the checkpoint base, and adds what was kept and lost to r. With cut, the log
// ends at the first corruption. Otherwise the intact records after it are kept.
func (r *RepairReport) repairLog(dir string, disk ulog.FS, base *schema.Base, cut bool) error {
	logDir := folder.LogPath(dir)
	if err := disk.MkdirAll(logDir); err != nil { // the whole log may be lost
		return err
	}

	rescue := newRescueFS(disk)
	result, err := ulog.Repair(logDir, keepingFS{rescueFS: rescue, report: r}, base.Position, base.Place, cut)

	// Report what was done, even if the repair then failed.
	setAside := slices.Concat(result.Damaged, result.Dropped)
	r.Kept = append(r.Kept, setAside...)
	r.Missing = append(r.Missing, describeLogLosses(&result)...)
	r.Intact += intactRecords(&result, base.Position.LSN)
	if err != nil || len(rescue.lost) == 0 {
		return err
	}

	// An unreadable block reads as zeros, and so does the space after the last record. A segment that the log's repair
	// has found intact may thus still have lost its end, and in any case the server could not read it.
	for _, path := range slices.Sorted(maps.Keys(rescue.lost)) {
		r.Missing = append(r.Missing, rescue.describeLoss(path))

		isReplaced := slices.ContainsFunc(setAside, func(kept string) bool { return strings.HasPrefix(kept, path) })
		if isReplaced {
			continue
		}
		if err := r.replaceWithReadableCopy(dir, path, rescue); err != nil {
			return err
		}
	}

	// Only a seal proves that no record followed.
	recovery, err := ulog.Check(logDir, newRescueFS(disk), base.Position, base.Place, nil)
	if !recovery.Clean && !result.LostEnd {
		r.Missing = append(r.Missing, "possibly the last records of the update log: their number and queues are unknown")
	}
	return err
}

// keepingFS keeps each segment with unreadable blocks that the log's repair replaces. That repair saves only a copy,
// which has zeros for them, but a recovery tool may still be able to read the original.
type keepingFS struct {
	*rescueFS
	report *RepairReport
}

// Rename moves a file over another.
func (k keepingFS) Rename(from, to string) error {
	if len(k.lost[to]) == 0 {
		return k.rescueFS.Rename(from, to)
	}
	return k.report.replaceCorrupt(to, from)
}

// replaceWithReadableCopy replaces the segment at path with a copy that has zeros for its unreadable blocks.
func (r *RepairReport) replaceWithReadableCopy(dir, path string, rescue *rescueFS) error {
	copyPath := folder.TreePath(dir) + readableSuffix
	err := rescue.copyFile(path, copyPath)
	if err == nil {
		err = r.replaceCorrupt(path, copyPath)
	}
	return errors.Join(err, os.RemoveAll(copyPath))
}

// intactRecords counts the repaired log's records after the checkpoint, less the gaps.
func intactRecords(result *ulog.RepairReport, checkpointLSN uint64) (count int64) {
	if result.Last.LSN > checkpointLSN {
		count += int64(result.Last.LSN - checkpointLSN)
	}

	for _, lost := range result.Missing {
		count -= int64(lost.Last - lost.First + 1)
	}
	return count
}
