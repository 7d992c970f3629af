package offline

import (
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"qserver/storage/datadir"
	"qserver/storage/queue"
	"qserver/storage/schema"
	"qserver/storage/ulog"
)

// repairLog repairs the update log after the checkpoint that scan has found, and adds what was kept and lost to r. With
// cut, the log ends at the first corruption. Otherwise the intact records after it are kept.
func (r *repair) repairLog(dir string, disk ulog.FS, scan *treeScan, cut bool) error {
	base := &scan.base
	logDir := datadir.LogPath(dir)
	if err := disk.MkdirAll(logDir); err != nil { // the whole log may be lost
		return err
	}

	staged := &stagingFS{rescueFS: newRescueFS(disk)}
	result, err := ulog.Repair(logDir, staged, base.Position, base.Place, cut)
	r.Kept = append(r.Kept, result.Corrupt...)
	if err != nil {
		return err
	}

	receipts, err := scan.readLog(logDir, staged)
	if err != nil {
		return err
	}
	unreadable, err := staged.describeUnreadable(logDir, base, result.LostEnd)
	if err != nil {
		return err
	}
	if err := r.reportLosses(slices.Concat(describeLogLosses(&result), unreadable)); err != nil {
		return err
	}

	// A cluster node gets its records from the others. A rebuilt tree replaces the one in which an interrupted repair
	// may have skipped.
	if !r.isClusterNode && (len(r.Missing) > 0 || scan.isRebuilt()) {
		if err := retryAfterIOError(func() error { return skipReceipts(scan.repairedPath(), receipts) }); err != nil {
			return err
		}
		if err := datadir.MarkIncomplete(dir, ulog.OS{}); err != nil { // the next start skips the lost message IDs
			return err
		}
	}

	// A cluster node gets the end of its log back, and must keep the same batches as the others.
	hasHole := scan.isRebuilt() || len(result.Missing) > 0
	hasLoss := hasHole || (len(r.Missing) > 0 && !r.isClusterNode)
	if err := r.repairBatches(dir, scan, hasLoss); err != nil {
		return err
	}

	r.Intact += intactRecords(&result, base.Position.LSN)
	return r.installLog(dir, staged, result.Dropped)
}

// readLog adds the records that the log in dir has after the checkpoint to s.batches. It returns the end of the
// receipts that they set aside, or 0.
func (s *treeScan) readLog(dir string, disk ulog.FS) (receipts uint64, err error) {
	_, err = ulog.Check(dir, disk, s.base.Position, s.base.Place, func(record *ulog.Record) error {
		var op queue.Op
		if record.Gap > 0 || schema.DecodeOp(record, &op) != nil {
			return nil
		}

		s.batches.addRecord(&op)
		if op.Kind == queue.KindReceipts {
			receipts = max(receipts, op.ID)
		}
		return nil
	})
	return receipts, err
}

// installLog carries out the staged renames, and replaces the other segments that have unreadable blocks, which the
// server could not read. dropped lists the new paths of the segments that leave the log.
func (r *repair) installLog(dir string, staged *stagingFS, dropped []string) error {
	for _, move := range staged.moves {
		// The log's repair has saved only a copy, which has zeros for the unreadable blocks. Keep the original too,
		// because a recovery tool may still be able to read it.
		if len(staged.lost[move.to]) > 0 {
			if err := r.replaceCorrupt(move.to, move.from); err != nil {
				return err
			}
			continue
		}

		if err := staged.rescueFS.Rename(move.from, move.to); err != nil {
			return err
		}
		if slices.Contains(dropped, move.to) {
			r.Kept = append(r.Kept, move.to)
		}
		if err := staged.SyncDir(datadir.LogPath(dir)); err != nil {
			return err
		}
	}

	for _, path := range slices.Sorted(maps.Keys(staged.lost)) {
		if slices.ContainsFunc(staged.moves, func(m move) bool { return m.from == path || m.to == path }) {
			continue
		}
		if err := r.replaceWithReadableCopy(dir, path, staged.rescueFS); err != nil {
			return err
		}
	}
	return nil
}

// stagingFS postpones the renames with which the log's repair takes effect, so that its losses can be reported first.
// It shows the log as it will be afterwards.
type stagingFS struct {
	*rescueFS
	moves []move // no file is moved twice
}

type move struct{ from, to string }

// Rename only notes the move.
func (s *stagingFS) Rename(from, to string) error {
	s.moves = append(s.moves, move{from: from, to: to})
	return nil
}

// OpenFile opens the file that will have this name.
func (s *stagingFS) OpenFile(name string, flag int) (ulog.File, error) {
	if i := slices.IndexFunc(s.moves, func(m move) bool { return m.to == name }); i >= 0 {
		name = s.moves[i].from
	}
	return s.rescueFS.OpenFile(name, flag)
}

// ReadDir returns the names that the log's directory will have.
func (s *stagingFS) ReadDir(dir string) ([]string, error) {
	names, err := s.rescueFS.ReadDir(dir)
	for _, move := range s.moves {
		if i := slices.Index(names, filepath.Base(move.from)); i >= 0 {
			names[i] = filepath.Base(move.to)
		}
	}

	slices.Sort(names)
	return slices.Compact(names), err
}

// describeUnreadable returns the losses that are due to unreadable blocks of the repaired log in dir. lostEnd means
// that the loss of the log's end is already known.
func (s *stagingFS) describeUnreadable(dir string, base *schema.Base, lostEnd bool) (losses []string, err error) {
	if len(s.lost) == 0 {
		return nil, nil
	}

	recovery, err := ulog.Check(dir, s, base.Position, base.Place, nil)
	if err != nil {
		return nil, err
	}
	for _, path := range slices.Sorted(maps.Keys(s.lost)) {
		losses = append(losses, s.describeLoss(path))
	}

	// An unreadable block reads as zeros, and so does the space after the last record. A segment that the log's repair
	// has found intact may thus still have lost its end. Only a seal proves that no record followed.
	if !recovery.Clean && !lostEnd {
		losses = append(losses, "possibly the last records of the update log: their number and queues are unknown")
	}
	return losses, nil
}

// replaceWithReadableCopy replaces the segment at path with a copy that has zeros for its unreadable blocks.
func (r *repair) replaceWithReadableCopy(dir, path string, rescue *rescueFS) error {
	copyPath := datadir.TreePath(dir) + readableSuffix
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
