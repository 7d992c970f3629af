package cluster

import (
	"errors"
	"math"
	"slices"

	"github.com/hashicorp/raft"

	"qserver/storage"
	"qserver/storage/ulog"
)

// segmentBytes is the size of the Raft log's segments. An idle node keeps three: the current one, the one before, and
// the spare.
const segmentBytes = 16 << 20

// snapshotEvery is the number of bytes of new entries after which the node takes a Raft snapshot. That fsyncs the
// store's log, so that the Raft log can be compacted.
const snapshotEvery = 64 << 20

// snapshotLoop takes Raft snapshots as the log grows, which releases the entries that the store has on disk. When disk
// space is short, it does so more often and retains less.
func (n *Node) snapshotLoop() {
	const thresholdEntries = maxEntries / 8
	for n.awaitTick() {
		n.reserveSnapshotSpace()

		// Compacting shows how short space is, and thus how far the log may grow until the next snapshot.
		thresholdBytes := n.compactForSpace()
		thresholdBytes = n.raftLog.scaleToDisk(thresholdBytes) // less on a small disk

		if !n.raftLog.hasGrownBy(thresholdBytes, thresholdEntries) {
			continue
		}

		if err := n.raft.Load().Snapshot().Error(); err != nil {
			// This is expected after a start, until an entry has been applied.
			n.Log.Debug("cannot truncate the Raft log; retrying", "error", err)
			continue
		}
		n.raftLog.resetGrowth()
	}
}

// compactForSpace drops old Raft entries if disk space is short. It returns the snapshot threshold: the number of bytes
// by which the log may grow between snapshots.
func (n *Node) compactForSpace() int64 {
	thresholdBytes := int64(snapshotEvery)
	err := n.raftLog.compactIfDeferred()

	if n.raftLog.outOfSpace() {
		// Entries can no longer be stored or applied. Retain nothing: this node needs the space more than a future
		// follower does.
		thresholdBytes = 0
		err = errors.Join(err, n.raftLog.compact(keepNothing))
	} else if n.diskFull() && !n.followerCatchesUp() {
		// Space is low, but replication still works. Retain little: acks must reuse the log's space, because the store
		// needs the rest of the disk to drain.
		thresholdBytes = segmentBytes / 4
		const minKeepBytes = segmentBytes
		keepBytes := n.raftLog.retentionBytes(minKeepBytes)
		err = errors.Join(err, n.raftLog.compact(keepBytes))
	}

	if err != nil {
		n.Log.Warn("cannot compact the Raft log", "error", err)
	}
	return thresholdBytes
}

// releaseApplied frees space on a full disk by dropping the Raft entries that the store has already applied.
//
// Entries may go only once a snapshot covers them. Raft has begun one, pending, but the store may lack the space to
// apply all of its entries. So releaseApplied moves the snapshot's end back to the last applied entry, and saves it.
// Raft need not be told: the snapshot only has to be on disk for the next start.
func (n *Node) releaseApplied(store *storage.Store, pending raft.SnapshotSink) error {
	snapshot := pending.(*sink)
	raftLog := n.raftLog

	firstNeeded, err := firstNeededIndex(raftLog, store, snapshot.meta.Index)
	if err != nil {
		return err
	}
	lastApplied := firstNeeded - 1

	logStart, _ := raftLog.FirstIndex()
	if lastApplied <= logStart {
		return nil // nothing would be freed, because the log keeps the snapshot's last entry
	}
	if lastApplied < snapshot.meta.ConfigurationIndex {
		return nil // the snapshot lists the members, so it must include the entry that last changed them
	}

	// The store must have the records on disk before the log drops them.
	var lastEntry raft.Log
	readErr := raftLog.GetLog(lastApplied, &lastEntry)
	syncErr := store.Sync()
	if err := errors.Join(readErr, syncErr); err != nil {
		return err
	}

	if lastEntry.Term == 0 {
		return nil // the entry was already discarded, so its term, which the snapshot needs, is unknown
	}

	snapshot.meta.Index = lastEntry.Index
	snapshot.meta.Term = lastEntry.Term
	return n.saveAndCompact(snapshot)
}

// saveAndCompact saves a snapshot on a full disk, and drops the entries before its last one.
func (n *Node) saveAndCompact(snapshot *sink) error {
	defer n.reserveSnapshotSpace()

	saveErr := n.saveOnFullDisk(snapshot)
	if saveErr == nil {
		n.raftLog.markReleasable(snapshot.meta.Index - 1)
	}

	compactErr := n.raftLog.compact(keepNothing)
	return errors.Join(saveErr, compactErr)
}

// markReleasable allows compact to drop the entries up to index.
func (l *entryLog) markReleasable(index uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.releasable = max(l.releasable, index)
}

// firstNeededIndex returns the index of the first Raft entry that must be kept, because the store has not applied its
// records yet. If there is none up to last, it returns last+1.
func firstNeededIndex(raftLog *entryLog, store *storage.Store, last uint64) (uint64, error) {
	// The store has applied nothing beyond an entry for which its disk was full.
	searchFrom := last
	if blockedAt := raftLog.diskFullAtIndex.Load(); blockedAt != 0 {
		searchFrom = min(blockedAt, last)
	}

	index, err := firstUnappliedIndex(raftLog, store, searchFrom)
	if err != nil {
		return index, err
	}

	// Skip the entries without records, because the store has nothing to write for them.
	for ; index <= last; index++ {
		_, hasRecords, readErr := readPart(raftLog, index)
		if hasRecords || readErr != nil { // an unreadable entry counts as needed
			break
		}
	}

	return index, nil
}

// reclaimLoop shortens the Raft log while the node is idle.
func (n *Node) reclaimLoop() {
	var detector ulog.IdleDetector
	for n.awaitTick() {
		if !detector.Idle(n.raftLog.ulog) {
			continue
		}

		keepBytes, excess := n.raftLog.idleRetention()
		if !excess || n.followerLags() {
			continue
		}

		if err := n.raft.Load().Snapshot().Error(); err != nil {
			n.Log.Debug("cannot snapshot the idle node", "error", err) // an earlier snapshot may suffice
		}
		if err := n.raftLog.compact(keepBytes); err != nil {
			n.Log.Warn("cannot compact the Raft log", "error", err)
		}

		detector = ulog.IdleDetector{} // delays a retry
	}
}

// followerLags reports whether this node is the leader, and a follower is unreachable or lacks entries.
func (n *Node) followerLags() bool {
	r := n.raft.Load()
	if r.State() != raft.Leader {
		return false
	}

	const noLag = 0
	servers := r.GetConfiguration().Configuration().Servers
	return slices.ContainsFunc(servers, func(server raft.Server) bool {
		isFollower := string(server.ID) != n.self.ID
		return isFollower && !n.keepsUp(server.ID, noLag)
	})
}

// followerCatchesUp reports whether this node is the leader, and a voter responds but is behind. If its entries were
// released, it would need disk space for a snapshot.
func (n *Node) followerCatchesUp() bool {
	if n.raft.Load().State() != raft.Leader {
		return false
	}

	const entriesInFlight = 8 // a lag this small does not count as being behind
	return slices.ContainsFunc(n.otherVotersByProgress(), func(voter raft.Server) bool {
		canCatchUp := n.keepsUp(voter.ID, maxEntries)
		return canCatchUp && !n.keepsUp(voter.ID, entriesInFlight)
	})
}

// idleRetention reports whether the Raft log has more segment files than an idle node should keep. Only if it does,
// keepBytes is the size of the entries in the segments that stay.
func (l *entryLog) idleRetention() (keepBytes int64, excess bool) {
	// Keep as many of the newest segments as fit into the budget.
	const noCountLimit = math.MaxInt
	budgetBytes := l.retentionBytes(segmentBytes)
	oldestKeptSegment := l.ulog.Last(noCountLimit, budgetBytes).Segment
	if oldestKeptSegment <= l.ulog.Segments()[0].Sequence {
		return 0, false
	}

	l.mu.RLock()
	defer l.mu.RUnlock()

	for _, stored := range slices.Backward(l.entries.list) {
		if stored.at.Segment < oldestKeptSegment {
			break
		}
		keepBytes += stored.cost()
	}

	return keepBytes, true
}
