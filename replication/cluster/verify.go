package cluster

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/hashicorp/raft"

	"qserver/storage/datadir"
	"qserver/storage/ulog"
)

// Locking: these checks run on one goroutine, before Raft starts or on a stopped node, so they use the log and the
// votes without their mutexes. The directory "cluster" is locked meanwhile: by Open, by openStopped, or by CheckFiles
// itself.

// Each file of a node can be intact while another is missing or outdated. Such a node would vote and lead without
// records that it has confirmed, so its files are compared with each other before Raft starts. Every rule follows from
// an order of durable writes, and therefore holds after any crash.

// loggedRun is an entry of the Raft log that has records.
type loggedRun struct {
	raftIndex        uint64
	prevLSN, lastLSN uint64 // of the record before the run, and of its last record
	complete         bool   // it is the last part of its run
}

// noteRun records in l.runs which run (batch of the store's records) a Raft entry holds, if any. It is called while the
// log is replayed, after the entry has been added to l.entries.
func (l *entryLog) noteRun(index uint64, kind raft.LogType, data []byte) {
	logStartsHere := len(l.entries.list) == 1
	if logStartsHere {
		l.runs = nil
	}

	// The entry overwrites all earlier ones from its index on.
	for len(l.runs) > 0 && l.runs[len(l.runs)-1].raftIndex >= index {
		l.runs = l.runs[:len(l.runs)-1]
	}

	parsed, err := parsePart(data)
	if kind != raft.LogCommand || err != nil {
		return // the entry holds no records
	}

	l.runs = append(l.runs, loggedRun{
		raftIndex: index,
		prevLSN:   parsed.After.LSN,
		lastLSN:   parsed.End.LSN,
		complete:  parsed.isLastOfRun(),
	})
}

// inventory is what a node has on disk.
type inventory struct {
	files
	member   bool
	term     uint64 // in votesFile
	snapshot raft.SnapshotMeta
	log      *entryLog // just replayed
}

// fileMismatchError returns a corruption error for a file that contradicts the node's other files.
func fileMismatchError(path, format string, args ...any) error {
	return fmt.Errorf("%w: %s: %s", datadir.ErrCorrupt, path, fmt.Sprintf(format, args...))
}

// errStoreAhead marks a store with records that its Raft log lacks. Lost segments cause that, but so does a leader that
// lacks committed records and truncates the log (see errForked). The files do not show which.
var errStoreAhead = errors.New("the store may have the only copy of some messages")

// storeAheadError returns the corruption error for a Raft log that lacks records which the store has. It wraps
// errStoreAhead, because the store may have their only copy.
func storeAheadError(logDir, format string, args ...any) error {
	return fmt.Errorf("%w, or a leader has truncated it; %w", fileMismatchError(logDir, format, args...), errStoreAhead)
}

// verify checks that the node's files agree with each other, and returns the first contradiction. That reveals a
// missing or outdated file. storeExtent tells how far the store's records reach, and is nil if that is unknown.
func (v *inventory) verify(storeExtent *datadir.Extent) error {
	if _, err := v.read(snapshotMetaFile, &v.snapshot); err != nil {
		return err
	}

	if !v.member {
		if len(v.log.entries.list) > 0 {
			return fileMismatchError(filepath.Join(v.dir, identityFile), "it is older than the Raft log: it names no cluster")
		}
		return nil
	}

	if err := v.verifyTerm(); err != nil {
		return err
	}
	if err := v.verifyLogFollowsSnapshot(); err != nil {
		return err
	}

	if storeExtent == nil {
		return nil
	}
	return v.verifyStore(*storeExtent)
}

// verifyTerm checks that the votes file has reached the log's term, which is durable before any of its entries is
// accepted.
func (v *inventory) verifyTerm() error {
	logTerm := v.snapshot.Term
	if entries := v.log.entries.list; len(entries) > 0 {
		logTerm = max(logTerm, entries[len(entries)-1].term)
	}

	if v.term < logTerm {
		return fileMismatchError(filepath.Join(v.dir, votesFile),
			"it is older than the Raft log: it has term %d, and the log has term %d", v.term, logTerm)
	}
	return nil
}

// verifyLogFollowsSnapshot checks that no entry is missing after the snapshot, which is durable before the log is
// compacted.
func (v *inventory) verifyLogFollowsSnapshot() error {
	entries := &v.log.entries
	firstNeeded := v.snapshot.Index + 1
	if len(entries.list) == 0 || entries.first <= firstNeeded {
		return nil
	}

	logDir := filepath.Join(v.dir, logDirName)
	snapshotPath := filepath.Join(v.dir, snapshotMetaFile)
	return fileMismatchError(logDir, "entries %d to %d are missing: its first segments are lost, or %s is lost or outdated",
		firstNeeded, entries.first-1, snapshotPath)
}

// firstSnapshotIndex is the index of a cluster's first snapshot, whose records were never in a Raft log.
const firstSnapshotIndex = 2

// verifyStore returns an error if the store and the Raft log do not fit together, which means that one has lost files.
// stored describes what the store has on disk.
//
// A record becomes durable first in the Raft log, then in the store's update log, and only then may a snapshot cover
// it. So the store can be ahead of the Raft log only if it has just been installed from a snapshot.
//
// The store consists of a tree file and the update log, and numbers its records by LSN. The Raft log numbers its
// entries by index, and each entry holds a range of LSNs.
func (v *inventory) verifyStore(stored datadir.Extent) error {
	dataDir := filepath.Dir(v.dir)
	raftLogDir := filepath.Join(v.dir, logDirName)
	snapshotIndex := v.snapshot.Index
	justInstalled := !stored.Written // it has received no record since it was created or installed from a snapshot

	if stored.Absent && snapshotIndex > 0 {
		return fileMismatchError(datadir.TreePath(dataDir), "the tree and the update log are missing")
	}

	// The Raft log should continue where the snapshot ends. A gap is normal only after the cluster's first snapshot, or
	// after one that has just been installed.
	hasGap := !v.log.entries.connectsTo(snapshotIndex, v.snapshot.Term)
	isFirstSnapshot := snapshotIndex <= firstSnapshotIndex
	gapIsNormal := isFirstSnapshot || justInstalled
	if hasGap && gapIsNormal {
		return nil // there is nothing to compare
	}
	if hasGap {
		return storeAheadError(raftLogDir,
			"it ends before entry %d, which the store has: its last segments are lost or outdated", snapshotIndex)
	}

	// The store must not be too far behind: Raft replays no records that it has dropped, or that the snapshot covers.
	minStoreLSN, raftLogEndLSN := v.lsnBounds()
	if stored.LSN < minStoreLSN {
		updateLogDir := datadir.LogPath(dataDir)
		return fileMismatchError(updateLogDir,
			"it ends at LSN %d, but had reached LSN %d: its last segments are lost or outdated",
			stored.LSN, minStoreLSN)
	}

	// Nor may the store be ahead of the Raft log.
	raftLogHasRecords := raftLogEndLSN > 0
	if !justInstalled && raftLogHasRecords && stored.LSN > raftLogEndLSN {
		return storeAheadError(raftLogDir,
			"it ends at LSN %d, but the store has LSN %d: its last segments are lost or outdated",
			raftLogEndLSN, stored.LSN)
	}

	return nil
}

// lsnBounds returns the range in which the store's last LSN must lie to fit the Raft log. Both results are 0 if that
// log has no records.
//
// The store must have reached minStoreLSN, because Raft cannot supply the records up to there again: they precede its
// log, or the snapshot covers them. logEndLSN is the end of the last batch of records that the Raft log has in full.
func (v *inventory) lsnBounds() (minStoreLSN, logEndLSN uint64) {
	if len(v.log.runs) == 0 {
		return 0, 0
	}

	minStoreLSN = v.log.runs[0].prevLSN
	for _, run := range v.log.runs {
		// A large batch is split over several entries, and counts only with its last one.
		if !run.complete {
			continue
		}

		logEndLSN = run.lastLSN
		if run.raftIndex <= v.snapshot.Index {
			minStoreLSN = run.lastLSN
		}
	}

	return minStoreLSN, logEndLSN
}

// Advice says what to do with a node whose files are missing or corrupt.
const Advice = "once the other nodes have a leader, move the data away and start this one with an empty data directory; if a majority is lost, see qserver help cluster"

// VerifyStore checks that the node's files agree with the store and with each other. If they do not, its error wraps
// storage.ErrCorrupt. storage.Open calls it. Once it has succeeded it checks nothing, because the files are then in
// use.
func (n *Node) VerifyStore(storeExtent datadir.Extent) error {
	if n.raftLog.verified {
		return nil
	}

	onDisk := inventory{
		files:  n.files,
		member: n.clusterID() != "",
		term:   n.votes.current.Term,
		log:    n.raftLog,
	}
	if err := onDisk.verify(&storeExtent); err != nil {
		return err
	}

	n.raftLog.verified = true
	n.raftLog.runs = nil // only this check needs them
	return nil
}

// CheckFiles verifies the cluster files in the data directory of a stopped node as a start does, without changing them.
// Unless storeExtent is nil, it also compares them with the message store's last LSN. The error for missing or corrupt
// files wraps storage.ErrCorrupt.
func CheckFiles(dir string, storeExtent *datadir.Extent) error {
	clusterFiles := files{fs: ulog.OS{}, dir: filepath.Join(dir, clusterDirName)}
	var self identity
	found, err := clusterFiles.read(identityFile, &self)
	if err != nil {
		return err
	}
	if !found {
		return nil // not a node of a cluster
	}

	lock, err := datadir.Acquire(clusterFiles.dir)
	if err != nil {
		return err
	}
	defer lock.Close()

	// A node that has joined a cluster must have a Raft log and a votes file.
	onDisk := inventory{files: clusterFiles, member: self.Cluster != "", log: new(entryLog)}
	if onDisk.member {
		if err := requireRaftLogSegment(clusterFiles); err != nil {
			return err
		}
		if onDisk.term, err = readTermFromVotesFile(clusterFiles); err != nil {
			return err
		}
	}

	// Verify the Raft log while indexing its entries, and then compare the files with each other.
	err = ulog.CheckAll(filepath.Join(clusterFiles.dir, logDirName), clusterFiles.fs, onDisk.log.replay)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return datadir.Classify(err) // wraps corruption in ErrCorrupt
	}

	return onDisk.verify(storeExtent)
}

// readTermFromVotesFile returns the term in the votes file, without changing the file.
func readTermFromVotesFile(clusterFiles files) (uint64, error) {
	votes, err := readVotes(clusterFiles, os.O_RDONLY)
	if err != nil {
		return 0, err
	}

	term := votes.current.Term
	return term, votes.close()
}
