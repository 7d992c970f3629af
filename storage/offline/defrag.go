package offline

import (
	"errors"
	"io/fs"
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"time"

	"qserver/internal/fspath"
	"qserver/internal/wallclock"
	"qserver/storage/checkpoint"
	"qserver/storage/datadir"
	"qserver/storage/queue"
	"qserver/storage/replica"
	"qserver/storage/schema"
	"qserver/storage/tree"
	"qserver/storage/ulog"
)

// Defrag checkpoints the update log, deletes the segments that neither a slave nor a rejoin needs, erases the errors of expired
// handled failures, and compacts the tree. It returns the size of the tree and the log before and after.
// An interruption loses nothing. It fails if the directory is in use. If the tree is corrupt, it changes nothing, and
// the error wraps datadir.ErrCorrupt.
func Defrag(dir string, progress Progress) (before, after int64, err error) {
	lock, err := datadir.AcquireExisting(dir)
	if err != nil {
		return 0, 0, err
	}
	defer lock.Close()

	if progress == nil {
		progress = func(string, int64, int64) {}
	}

	treeBytes, logBytes, err := fileSizes(dir)
	if err != nil {
		return 0, 0, datadir.Classify(err)
	}
	before = treeBytes + logBytes

	if err := verifyTree(dir, progress); err != nil {
		return before, before, datadir.Classify(err)
	}
	if err := compactFiles(dir, logBytes, progress); err != nil {
		return before, before, datadir.Classify(err)
	}

	treeBytes, logBytes, err = fileSizes(dir)
	if err != nil {
		return before, 0, datadir.Classify(err)
	}
	return before, treeBytes + logBytes, nil
}

// verifyTree fails if the tree has a corrupt row. A compaction would drop it, whereas a repair keeps the original file,
// and can use the log.
func verifyTree(dir string, progress Progress) error {
	file, err := tree.Open(datadir.TreePath(dir), tree.Options{Tables: schema.Specs()})
	if err != nil {
		return err
	}

	err = file.VerifyRows(func(done, total int64) error {
		progress("verifying the tree", done, total)
		return nil
	})
	return errors.Join(err, file.Close())
}

// compactFiles trims the update log and compacts the tree. The caller must hold the directory's lock.
func compactFiles(dir string, logBytes int64, progress Progress) error {
	// Leave the log alone in a backup, which the server recognizes by its missing log, and if a received snapshot
	// (a "copy") is about to replace it.
	isBackup := logBytes <= 0
	hasSnapshot, err := fspath.Exists(datadir.IncomingTree(dir))
	if err != nil {
		return err
	}
	if !isBackup && !hasSnapshot {
		if err := trimLog(dir, progress); err != nil {
			return err
		}

		// Erase the expired error texts of failed jobs, so that the compacted file does not contain them.
		if err := checkpoint.EditAdmin(datadir.TreePath(dir), eraseExpiredFailure); err != nil {
			return err
		}
	}

	opts := tree.Options{Tables: schema.Specs()}
	_, _, err = tree.Defrag(datadir.TreePath(dir), opts, stepProgress(progress, "defrag"))
	return err
}

// eraseExpiredFailure removes old error texts, which may contain personal data. It is called for each row of the admin
// state. If the row is an expired summary of job failures (a queue.FailureGroup), it returns the value without the
// texts. Otherwise it returns nil, which leaves the row unchanged.
func eraseExpiredFailure(key string, value []byte) []byte {
	if !schema.IsFailureGroup([]byte(key)) {
		return nil
	}

	_, group, err := schema.DecodeFailureGroup([]byte(key), value)
	if err != nil {
		return nil
	}

	erased := group.EraseIfExpired(time.Now().UnixMilli())
	if !erased {
		return nil
	}
	return schema.AppendFailureGroup(nil, &group)
}

// fileSizes returns the sizes of the tree and of the update log in dir. A missing log has size 0.
func fileSizes(dir string) (treeBytes, logBytes int64, err error) {
	files, err := os.ReadDir(datadir.LogPath(dir))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return 0, 0, err
	}

	for _, file := range files {
		info, err := file.Info()
		if err != nil {
			return 0, 0, err
		}
		logBytes += info.Size()
	}

	info, err := os.Stat(datadir.TreePath(dir))
	if err != nil {
		return 0, 0, err
	}
	return info.Size(), logBytes, nil
}

// trimLog replays the log into the tree, and deletes the log files that are no longer needed. It writes no record, so
// the node's role, log position and format stay unchanged. The caller must hold the directory's lock.
func trimLog(dir string, progress Progress) (err error) {
	discard := slog.New(slog.DiscardHandler)

	// Keep the log for every slave, however far it lags, because only the server knows the limit for that.
	retention, err := replica.LoadRetention(datadir.SlavesPath(dir), replica.Limits{Bytes: math.MaxInt64}, discard)
	if err != nil {
		return err
	}

	treeFile, err := checkpoint.Open(datadir.TreePath(dir), discard)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, treeFile.Close()) }()

	log, err := openLogAtCheckpoint(dir, treeFile.Base(), progress)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, log.Close()) }()

	// Attach the log to the tree.
	treeFile.Follow(log)

	// A replay drops expired deduplication IDs, but on a replica only the master's clock may decide that.
	if err := suspendDedupExpiryIfReplica(treeFile); err != nil {
		return err
	}

	// Attach the log to retention, which works out the segments that slaves still need.
	noConnectedSlaves := replica.NewStreams(log)
	retention.Follow(log, noConnectedSlaves)

	// Replay the log into the tree, and load the resulting queues into ix.
	ix := queue.NewIndex()
	if err := catchUp(treeFile, ix, progress); err != nil {
		return err
	}

	// A node that may later rejoin as a slave needs its whole log, to save the messages that were never replicated.
	// Either way, seal the log, which marks it as fully synced.
	keepWholeLog, err := rejoinNeedsLog(dir, treeFile, ix)
	if err != nil {
		return err
	}
	if keepWholeLog {
		return log.Seal()
	}
	return deleteOldSegmentsAndSeal(log, treeFile, retention)
}

// openLogAtCheckpoint opens the log of dir where the checkpoint base ended, and keeps the older segments. Like any
// recovery, it continues the log in a small segment.
func openLogAtCheckpoint(dir string, base schema.Base, progress Progress) (*ulog.Log, error) {
	if err := datadir.UnmarkIfCacheSurvived(dir, ulog.OS{}); err != nil {
		return nil, err
	}
	if err := datadir.MarkIncompleteIfCopied(dir, ulog.OS{}, base.Position.LSN); err != nil {
		return nil, err
	}

	opts := ulog.Options{KeepOld: true, Progress: stepProgress(progress, "reading the update log")}
	log, _, err := ulog.Open(datadir.LogPath(dir), base.Position, base.Place, opts, nil /* replay */)
	return log, err
}

// rejoinNeedsLog reports whether the whole log must stay. Outside a cluster, a node that has had a master or a slave
// keeps it while it has messages, because a later rejoin saves the unreplicated ones from it.
func rejoinNeedsLog(dir string, file *checkpoint.File, ix *queue.Index) (bool, error) {
	replicated, err := hasReplicated(dir, file)
	if err != nil {
		return false, err
	}

	summary := ix.Summary()
	hasMessages := summary.Live+summary.Dead > 0
	return replicated && hasMessages, nil
}

// deleteOldSegmentsAndSeal deletes the segments that neither the tree nor a slave needs, and seals the log.
func deleteOldSegmentsAndSeal(log *ulog.Log, file *checkpoint.File, retention *replica.Retention) error {
	unpinErr := file.UnpinLog() // closes the tree's reader of the log
	keepFrom := retention.Needed(file.Base().Place)
	releaseErr := log.Release(keepFrom)
	sealErr := log.Seal()
	return errors.Join(unpinErr, releaseErr, sealErr)
}

// suspendDedupExpiryIfReplica keeps a replay from dropping the dedup IDs of a slave or cluster node by this machine's
// clock.
func suspendDedupExpiryIfReplica(file *checkpoint.File) error {
	_, master, err := file.Role()
	if isReplica := master != ""; isReplica {
		// A clock that follows a master is not trusted for expiry until it learns the master's time. Offline, it never
		// does.
		clock := new(wallclock.Clock)
		clock.Follow()
		file.UseClock(clock)
	}
	return err
}

// hasReplicated reports whether dir has ever had a slave or a master, outside a cluster. The slaves file outlasts its entries.
func hasReplicated(dir string, file *checkpoint.File) (bool, error) {
	isClusterNode, err := fspath.Exists(filepath.Join(dir, datadir.ClusterName))
	if err != nil || isClusterNode {
		return false, err
	}

	if _, err := os.Stat(datadir.SlavesPath(dir)); !errors.Is(err, fs.ErrNotExist) {
		return true, err
	}

	_, master, err := file.Role()
	hasChangedMaster := len(file.Base().Epochs) > 0
	return master != "" || hasChangedMaster, err
}

// catchUp does the work that a crash has left: it replays the log, restores ix, and deletes the rows of purged
// messages. The caller must hold the directory's lock.
func catchUp(file *checkpoint.File, ix *queue.Index, progress Progress) error {
	reportIndexing := func(done int64) { progress("indexing message IDs", done, 0 /* total unknown */) }
	if err := file.IndexIDs(reportIndexing); err != nil {
		return err
	}

	if err := file.Replay(checkpoint.BatchBytes, stepProgress(progress, "replaying the update log")); err != nil {
		return err
	}
	if err := file.Restore(ix, time.Now().UnixMilli()); err != nil { // finds the unfinished purges
		return err
	}

	// Each checkpoint deletes a batch of purged rows, so write empty ones until none are left.
	const noNewRecords = 0
	for batches := int64(1); file.Sweeping(); batches++ {
		err := file.Advance(noNewRecords, queue.IDSet{} /* skip */, nil /* moves */)
		progress("deleting purged messages", batches, 0 /* total unknown */)
		if err != nil {
			return err
		}
	}
	return nil
}
