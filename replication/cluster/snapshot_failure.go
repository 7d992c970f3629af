package cluster

import (
	"fmt"
	"strings"
	"time"

	"github.com/hashicorp/raft"
	"golang.org/x/time/rate"

	"qserver/storage"
)

// Raft retries a failed snapshot forever, and logs the cause only at debug level. Each step that uses this node's disk
// therefore passes its error to one of the functions here. err may be nil. It must not come from the network, whose
// errors would be taken for the disk's. problem says which step has failed.

// noteSnapshotFailure stops the node if err is an I/O error, and otherwise warns of it. It is for snapshotMetaFile and
// for an incoming snapshot, without which the node cannot continue.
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

// noteOutgoingFailure warns that the leader cannot write or read its copy for a follower. After an I/O error, it also
// transfers leadership to a node that may be able to. It does not stop, because the receiver usually has no vote yet,
// and the others alone may be no majority.
func (n *Node) noteOutgoingFailure(problem string, err error) {
	if err == nil {
		return
	}

	warned := n.warnSparingly(problem, "error", err)
	if !warned || !storage.IsIOError(err) || !n.isElected() {
		return
	}

	// The transfer needs Raft's replication, which waits for the caller, and this node may not be serving yet.
	go func() {
		if n.sleep(mustLeadWithin) && n.Leads() {
			n.yieldLeadership(err)
		}
	}()
}

// setSnapshotFailure records why this node cannot create a follower's snapshot, so that Status does not blame the
// follower. A nil err clears that.
func (n *Node) setSnapshotFailure(id raft.ServerID, term uint64, err error) {
	var reason string
	if err != nil {
		reason = strings.TrimPrefix(err.Error(), "create a snapshot for a slave: ")
	}
	n.updateContact(id, term, func(follower *contact) { follower.snapshotFailure = reason })
}

// setMetadataFailure calls setSnapshotFailure for each follower that lacks compacted entries, if this node leads. Raft
// does not say for which one it reads the metadata.
func (n *Node) setMetadataFailure(err error) {
	raftNode := n.raft.Load()
	if raftNode == nil || raftNode.State() != raft.Leader {
		return
	}

	firstIndex, _ := n.raftLog.FirstIndex() // it never fails
	for _, member := range n.members() {
		id := raft.ServerID(member.ID)
		follower := n.contactWith(id) // zero for this node, and for one that has not responded in this term
		if follower.lastAckedSend > 0 && follower.matchIndex < firstIndex {
			n.setSnapshotFailure(id, raftNode.CurrentTerm(), err)
		}
	}
}

// warnInterval is the least time between two warnings of the same problem.
const warnInterval = time.Minute

// warnSparingly logs a problem that recurs with each retry, unless it has done so within warnInterval.
func (n *Node) warnSparingly(problem string, attrs ...any) (warned bool) {
	warnings, _ := n.warnings.LoadOrStore(problem, &rate.Sometimes{Interval: warnInterval})
	warnings.(*rate.Sometimes).Do(func() {
		n.Log.Warn(problem, attrs...)
		warned = true
	})
	return warned
}
