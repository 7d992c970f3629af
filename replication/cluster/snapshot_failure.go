package cluster

import (
	"fmt"
	"time"

	"qserver/storage"
)

// Raft retries a failed snapshot forever, and logs the cause only at debug level. Each step that uses this node's disk
// therefore passes its error to noteSnapshotFailure: reading and saving snapshotMetaFile, writing, reading and deleting
// an outgoing copy, and storing and verifying an incoming one.

// noteSnapshotFailure stops the node if err is an I/O error, and otherwise warns of it. err may be nil. It must not
// come from the network, whose errors would be taken for the disk's. problem says which step has failed.
//
// Stopping also moves leadership to a node that may be able to read its data.
func (n *Node) noteSnapshotFailure(problem string, err error) {
	if err == nil {
		return
	}
	if !storage.IsIOError(err) {
		n.warnSparingly(problem, "error", err)
		return
	}

	// Log the error as well, because a server that is stopping reads no more events.
	n.Log.Error(problem, "error", err)
	n.requestStop(fmt.Errorf("%w: %s: %w", ErrDisk, problem, err))
}

// warnInterval is the least time between two warnings of the same problem.
const warnInterval = time.Minute

// warnSparingly logs a problem that recurs with each retry, unless it has done so within warnInterval.
func (n *Node) warnSparingly(problem string, attrs ...any) {
	if last, warned := n.warnedAt.Load(problem); warned && time.Since(last.(time.Time)) < warnInterval {
		return
	}

	n.warnedAt.Store(problem, time.Now())
	n.Log.Warn(problem, attrs...)
}
