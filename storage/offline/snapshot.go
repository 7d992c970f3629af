package offline

import (
	"context"
	"fmt"

	"qserver/storage"
	"qserver/storage/datadir"
	"qserver/storage/schema"
)

// SnapshotReport is what CheckSnapshot found. It has no Problems.
type SnapshotReport struct {
	CheckReport
	NeedsLog bool // the file was copied from a data directory, unless it comes from storage.Snapshot
	Recount  bool // its counters disagree with its rows, which the report counts
	Lossy    bool // its server had lost rows to corruption

	NextID   uint64 // the messages that its server enqueued later have this ID or a higher one
	NewestMS int64  // the latest enqueue time of its messages, in Unix ms; 0: it has none
}

// CheckSnapshot verifies every row of a tree file that has no update log. The error for a corrupt one wraps
// datadir.ErrCorrupt.
func CheckSnapshot(ctx context.Context, path string, progress Progress) (SnapshotReport, error) {
	c := &checker{queues: make(map[uint32]*checkedQueue), isSnapshot: true}
	if err := c.checkSnapshotRows(ctx, path, progress); err != nil {
		return SnapshotReport{}, datadir.Classify(err)
	}

	// Rows that the server had already lost do not make the snapshot corrupt. tree.Check lists them last, so the first
	// problem is a real one.
	if problems := c.report.Problems; len(problems) > c.lossProblems {
		return SnapshotReport{}, fmt.Errorf("%w: %s", datadir.ErrCorrupt, problems[0].What)
	}
	return c.snapshotReport(), nil
}

// checkSnapshotRows checks the tree at path, and now and then reports progress and looks for a cancellation.
func (c *checker) checkSnapshotRows(ctx context.Context, path string, progress Progress) error {
	const rowsPerReport = 4096
	var rows, messages int64

	return c.checkTree(path, progress, func(table int) error {
		if table == schema.Messages {
			messages++
		}

		rows++
		if rows%rowsPerReport != 0 {
			return nil
		}

		if progress != nil && table == schema.Messages {
			progress("messages verified", messages, 0 /* total unknown */)
		}
		return context.Cause(ctx)
	})
}

// snapshotReport finishes the check of a snapshot whose rows are intact.
func (c *checker) snapshotReport() SnapshotReport {
	c.compareCounters() // adds mismatches to c.report.Problems
	report := SnapshotReport{
		NeedsLog: c.needsLog(),
		Recount:  c.recountPending || len(c.report.Problems) > 0,
		Lossy:    c.lossProblems > 0,
		NextID:   c.base.NextID,
		NewestMS: c.newestMS,
	}

	// Fill in c.report.Queues from the actual rows, because the stored counters may be wrong.
	for _, q := range c.queues {
		q.Totals.Live = q.rows
		q.Totals.Bytes = q.bytes
		q.Totals.Dead = q.dead
	}

	c.reportQueues()
	report.CheckReport = c.report
	report.Problems = nil // they do not make the snapshot unusable, and Recount and Lossy sum them up
	return report
}

// PrepareSnapshot turns the snapshot at path into the tree of a new data directory, with its own history and no
// reservations. report is the result of CheckSnapshot.
//
// If the snapshot's server had lost rows to corruption (report.Lossy), the file is repaired first. That leaves other
// files whose names begin with path.
func PrepareSnapshot(path string, report SnapshotReport, progress Progress) error {
	if report.Lossy {
		if err := repairSnapshot(path, progress); err != nil {
			return datadir.Classify(err)
		}
	}

	needsRecount := report.Recount || report.Lossy
	return storage.RenewSnapshot(path, needsRecount)
}

// repairSnapshot rebuilds the snapshot at path from its intact rows. Unlike Repair, it fails on an unreadable block,
// because the backup still has those rows.
func repairSnapshot(path string, progress Progress) error {
	scan := treeScan{path: path, source: path}
	if err := scan.read(progress); err != nil {
		return err
	}
	if err := scan.rebuildIfCorrupt(progress); err != nil || len(scan.losses) == 0 {
		return err
	}

	var unusedReport RepairReport
	return unusedReport.replaceCorrupt(path, path+repairedSuffix)
}
