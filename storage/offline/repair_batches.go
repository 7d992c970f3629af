package offline

import (
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"

	"qserver/storage/checkpoint"
	"qserver/storage/queue"
	"qserver/storage/schema"
	"qserver/storage/tree"
)

// repairBatches reports what a loss means for the batches, and has the next start recount and abort them. Without a
// loss, it does so only if their counts are wrong. It must precede the replacement of any file, because nothing
// afterwards shows that the log has lost its end.
func (r *repair) repairBatches(dir string, scan *treeScan, hasLoss bool) error {
	if scan.format < queue.Format5 && len(scan.batches.byID) == 0 {
		return nil
	}

	var mismatches []string
	if !hasLoss {
		if len(r.Missing) > 0 || len(scan.batches.byID) == 0 {
			return nil // the cluster supplies what is missing, or there is nothing to compare
		}

		err := retryAfterIOError(func() (err error) {
			mismatches, err = findMiscountedBatches(dir)
			return err
		})
		if err != nil || len(mismatches) == 0 {
			return err
		}
	}

	if err := r.reportLosses(append(mismatches, scan.describeBatchLosses()...)); err != nil {
		return err
	}
	return retryAfterIOError(func() error { return requestRecount(scan.repairedPath()) })
}

// findMiscountedBatches returns a line for each wrong count of a batch in dir, whose files are otherwise intact.
func findMiscountedBatches(dir string) (lines []string, err error) {
	c := &checker{dir: dir, queues: make(map[uint32]*checkedQueue)}
	if err := c.run(nil /* progress */); err != nil {
		return nil, err
	}

	for _, problem := range c.batchMismatches() {
		lines = append(lines, "rows of the tree: "+problem.What)
	}
	return lines, nil
}

// describeBatchLosses returns a line for each batch that the repair aborts, and for those that it may have lost.
func (s *treeScan) describeBatchLosses() (losses []string) {
	mayLackRows := !s.hasBase || s.altered[schema.Admin] || len(s.invalidBatches) > 0
	if mayLackRows {
		losses = append(losses, "possibly whole batches, together with their callbacks: their number is unknown")
	}

	for _, id := range slices.Sorted(maps.Keys(s.batches.byID)) {
		entry := s.batches.byID[id]
		openedInLog := id > s.base.Position.LSN

		if entry.isUnfinished() {
			losses = append(losses, fmt.Sprintf("possibly members of batch %q, which is therefore aborted", entry.name))
		} else if !entry.ended && (openedInLog || s.isRebuilt()) {
			const loss = "batch number %d and its callback, unless it had ended: its members remain as ordinary jobs"
			losses = append(losses, fmt.Sprintf(loss, id))
		}
	}
	return losses
}

// addBatchRow adds the row of a batch to the scan. The new tree has only those that salvage.keepsBatch accepts.
func (s *treeScan) addBatchRow(key, value []byte) {
	if !s.hasBase {
		return
	}
	if err := s.batches.addBatch(key, value); err != nil {
		s.invalidBatches = append(s.invalidBatches, "rows of the tree: "+err.Error())
	}
}

// keepsBatch reports whether the new tree may refer to the batch with this ID. A tree that has lost its log position
// may not, because the LSNs can then start over, and a new batch would inherit the members of an old one.
func (s *salvage) keepsBatch(id uint64) bool { return id <= s.base.Position.LSN }

// requestRecount marks the tree at path for checkpoint.File.Recount. It creates a missing tree.
func requestRecount(path string) error {
	file, err := checkpoint.Open(path, slog.New(slog.DiscardHandler))
	if err != nil {
		return err
	}

	err = file.Update(func(tx *tree.Tx) error { return tx.Put(schema.Meta, schema.RecountKey, nil) })
	return errors.Join(err, file.Close())
}
