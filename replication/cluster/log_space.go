package cluster

import (
	"errors"
	"fmt"
	"slices"
	"syscall"

	"github.com/hashicorp/raft"
)

// prepareNextSegment creates the next segment in the background once the log has moved to a new one. Only StoreLogs
// calls it, with l.mu held.
func (l *entryLog) prepareNextSegment() {
	current := l.ulog.End().Segment
	if current == l.segment {
		return // its successor has been requested already
	}
	if !l.preparing.CompareAndSwap(false, true) {
		return // an earlier segment is still being created
	}

	l.segment = current
	l.wg.Go(func() {
		_ = l.ulog.Prepare() // ensureSpace finds the same error
		l.preparing.Store(false)
	})
}

// outOfSpace reports whether this node lacks the disk space to apply its next entry, or to store its leader's. It needs
// no lock.
func (l *entryLog) outOfSpace() bool {
	storeIsFull := l.diskFullAtIndex.Load() != 0
	if storeIsFull {
		return true
	}

	return l.full.Load() && !l.leads()
}

// controlBytes is the space that records leave in the log for elections and membership changes.
const controlBytes = 4 << 10

// ensureSpace allocates disk space before logs are written, so that a full disk refuses the entries instead of stopping
// the node. If space is short, it drops the old entries that are kept for lagging followers. It returns errLogFull if
// that is not enough. It takes l.mu.
func (l *entryLog) ensureSpace(logs []*raft.Log) error {
	size, reserve := spaceForEntries(logs)
	if l.ulog.Fits(size, reserve) {
		return nil
	}

	err := l.allocate(size + reserve)

	l.mu.Lock()
	defer l.mu.Unlock()

	// Do not refuse logs if Raft changes its member list even when they are not stored: it would then disagree with its
	// own log. If the write fails, the node exits, and its next start reads the members from the log.
	if err == nil || l.membershipChangedLocked(logs) {
		return nil
	}

	// Raft may have deleted the last entries to replace them with logs. DeleteRange has only marked them, and they are
	// still on disk. Nothing replaces them now, so remove the mark.
	l.deletedFrom = 0
	if errors.Is(err, syscall.ENOSPC) {
		return fmt.Errorf("%w: %w", errLogFull, err)
	}
	return err
}

// spaceForEntries returns the bytes that logs take, and those that must stay free after them: entries with records
// leave a reserve for elections and membership changes.
func spaceForEntries(logs []*raft.Log) (size, reserve int64) {
	for _, logEntry := range logs {
		size += int64(len(logEntry.Data)) + entryCost
		if logEntry.Type == raft.LogCommand {
			reserve = controlBytes
		}
	}

	return size, reserve
}

// allocate allocates size bytes in the log. On a full disk, it compacts the log and tries again.
func (l *entryLog) allocate(size int64) error {
	err := l.ulog.PrepareFor(size)
	if !errors.Is(err, syscall.ENOSPC) {
		return err
	}

	if err := l.compact(keepNothing); err != nil {
		return err
	}
	return l.ulog.PrepareFor(size)
}

// membershipChangedLocked reports whether Raft changes its membership even if logs are not stored. A leader adopts its
// own entry, and a follower forgets one that it has deleted. The caller holds l.mu.
func (l *entryLog) membershipChangedLocked(logs []*raft.Log) bool {
	if l.leads() {
		return logs[0].Type == raft.LogConfiguration
	}

	entries := &l.entries
	if !entries.has(l.deletedFrom) {
		return false // nothing is marked as deleted
	}

	deleted := entries.list[l.deletedFrom-entries.first:]
	return slices.ContainsFunc(deleted, func(stored entry) bool { return stored.kind == raft.LogConfiguration })
}
