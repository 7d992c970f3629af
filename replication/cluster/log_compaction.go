package cluster

import "qserver/storage/ulog"

// minRetainedBytes is how many bytes of the log a busy node retains even if it has few messages.
const minRetainedBytes = 64 << 20

// retentionBytes returns how many bytes of the log to retain for followers. That is a quarter of a snapshot's size,
// because a follower writes a snapshot several times faster than records of the same size. The result is raised to
// minBytes (scaled for small disks), and capped at l.keepBytes.
func (l *entryLog) retentionBytes(minBytes int64) int64 {
	if l.snapshotBytes == nil {
		return l.keepBytes
	}

	floor := l.scaleToDisk(minBytes)
	wanted := max(floor, l.snapshotBytes()/4)
	return min(l.keepBytes, wanted)
}

// keepNothing makes compact drop every entry that it can.
const keepNothing = 0

// compact shrinks the log toward keepBytes: it drops the oldest entries that Raft no longer needs, and deletes their
// segment files. It takes l.mu.
func (l *entryLog) compact(keepBytes int64) error {
	firstKept, ok := l.dropExcessEntries(keepBytes)
	if !ok {
		return nil
	}

	return l.releaseSegmentsBefore(firstKept)
}

// dropExcessEntries shrinks the in-memory index toward keepBytes, and returns the first segment that is still in use.
// ok is false if the log is empty, or the compaction is deferred.
func (l *entryLog) dropExcessEntries(keepBytes int64) (firstKept uint64, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	entries := &l.entries

	// A follower that receives a snapshot will need the entries after it. Keep them, unless the store needs the space.
	sendingSnapshot := l.compactionPauses > 0
	storeOutOfSpace := l.diskFullAtIndex.Load() != 0
	l.compactionDeferred = sendingSnapshot && !storeOutOfSpace
	if l.compactionDeferred || len(entries.list) == 0 {
		return 0, false
	}

	if count := entries.countToDrop(l.releasable, keepBytes); count > 0 {
		entries.drop(count)
	}
	return entries.list[0].at.Segment, true
}

// releaseSegmentsBefore deletes the segment files that precede firstKept.
func (l *entryLog) releaseSegmentsBefore(firstKept uint64) error {
	// One file at a time, durably: a crash must not leave a gap between those that are left.
	for _, segment := range l.ulog.Segments() {
		if segment.Sequence >= firstKept {
			break
		}

		keepFrom := ulog.Place{Segment: segment.Sequence + 1}
		if err := l.ulog.Release(keepFrom); err != nil {
			return err
		}
	}

	return nil
}

// compactIfDeferred repeats a compaction that was skipped during a snapshot transfer. Raft asks only once per snapshot.
func (l *entryLog) compactIfDeferred() error {
	l.mu.RLock()
	deferred := l.compactionDeferred
	l.mu.RUnlock()

	if !deferred {
		return nil
	}

	keepBytes := l.retentionBytes(minRetainedBytes)
	return l.compact(keepBytes)
}

// pauseCompaction suspends compaction until the returned function is called, so that a follower still finds the entries
// after its snapshot. A store that is out of disk space overrides it.
func (l *entryLog) pauseCompaction() (resume func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.compactionPauses++

	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.compactionPauses--
	}
}
