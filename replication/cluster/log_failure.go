package cluster

import (
	"errors"
	"fmt"

	"github.com/hashicorp/raft"
)

// errEntryCorrupt is wrapped by the error for an entry whose data is cut off or fails its checksum. Such an entry is
// lost, so it also counts as not found.
var errEntryCorrupt = fmt.Errorf("corrupt data: %w", raft.ErrLogNotFound)

// fail makes the log refuse further entries, because one could not be read or a vote was not written.
// Only the first error is kept.
func (l *entryLog) fail(err error) { l.refusal.CompareAndSwap(nil, &err) }

// err returns the failed read, write or fsync after which the log accepts nothing more, or nil. Node.watchDisk stops
// the node on it, whichever reader has met the error.
func (l *entryLog) err() error {
	if refusal := l.refusal.Load(); refusal != nil {
		return *refusal
	}
	return l.ulog.Err()
}

// logFailure returns the error with which a node exits after its Raft log has failed with err.
func logFailure(err error) error { return fmt.Errorf("%w: the cluster's log: %w", ErrDisk, err) }

// guardedLog is the Raft log as Raft itself uses it. Raft panics if it cannot read an entry that it has yet to apply,
// and takes other failed reads for a mismatch with the leader. guardedLog stops the node instead.
type guardedLog struct {
	*entryLog
	node *Node
}

// GetLog implements raft.LogStore. Its only error is raft.ErrLogNotFound.
func (g guardedLog) GetLog(index uint64, out *raft.Log) error {
	err := g.entryLog.GetLog(index, out)
	if err == nil {
		return nil
	}

	// Raft needs an applied entry only for a follower, which can get a snapshot instead.
	r := g.node.raft.Load()
	isApplied := r != nil && index <= r.AppliedIndex()
	lostTooEarly := errors.Is(err, errEntryCorrupt) && !isApplied
	if errors.Is(err, raft.ErrLogNotFound) && !lostTooEarly {
		return raft.ErrLogNotFound // Raft compares it with ==
	}

	g.stopNode(err)

	// Give Raft an empty entry, so that it keeps running until it is shut down. That can have no effect any more: the
	// node is disconnected, takes no snapshot, and stores no entry.
	stored, _ := g.lookUpEntry(index)
	*out = raft.Log{Index: index, Term: stored.term, Type: raft.LogNoop}
	return nil
}

// DeleteRange implements raft.LogStore. It warns if the compaction after a snapshot fails, which Raft would not show.
func (g guardedLog) DeleteRange(from, to uint64) error {
	err := g.entryLog.DeleteRange(from, to)
	if err != nil {
		g.node.warnSparingly("cannot compact the Raft log", "error", err)
	}
	return err
}

// stopNode fails the log with err, tells the server to exit, and returns once the node is disconnected from all others.
func (g guardedLog) stopNode(err error) {
	g.fail(err)
	g.node.requestStop(logFailure(err))
	g.node.disconnect()
}
