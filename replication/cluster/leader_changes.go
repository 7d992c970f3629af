package cluster

import (
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// Each term that has a leader is a change, even if the same node led before: its clients are disconnected all the same.
// The first leader that a process sees is none.
//
// A change is unplanned only on evidence: a node has won an election or was asked for its vote, without any sign of a
// transfer, or it has given way because of a fault. A node that has missed a transfer therefore raises no false alarm.
// After each change the nodes exchange what they know, which informs those that were away or have restarted.

// So many unplanned changes within this period are a problem. The alert QserverLeaderChanges has the same thresholds.
const (
	frequentChanges = 3
	changesWindow   = 30 * time.Minute
)

// LeaderChanges counts the changes of leader that a node knows of.
type LeaderChanges struct {
	Total, Unplanned int64 // since the node started
	Frequent         int   // the unplanned ones of the last 30 minutes if they are a problem, and otherwise 0
}

// leaderChange is the beginning of a term that has a leader.
type leaderChange struct {
	Term      uint64        `json:"term"`
	Age       time.Duration `json:"age_ns"`
	Unplanned bool          `json:"unplanned,omitempty"`
}

// changeHistory is what a node knows about changes of leader. It is safe for concurrent use.
type changeHistory struct {
	mu sync.Mutex // guards all below

	leaderTerm   uint64 // the last term in which this node has known a leader
	transferFrom uint64 // the last term whose leader is known to have begun a transfer
	electionFor  uint64 // the last term for which a vote was requested, other than for a transfer
	gaveWayIn    uint64 // the last term in which this node led, and transferred leadership because of a fault

	recent           map[uint64]recentChange // by term
	countedUpTo      uint64                  // terms up to this one precede the node's start, or have left recent
	total, unplanned int64
}

type recentChange struct {
	at        time.Time
	unplanned bool
}

// noteRequest records what an incoming Raft request reveals about the next change.
func (h *changeHistory) noteRequest(command any) {
	switch request := command.(type) {
	case *raft.TimeoutNowRequest:
		h.raise(&h.transferFrom, transferTerm(request))
	case *raft.RequestVoteRequest:
		if request.LeadershipTransfer {
			h.raise(&h.transferFrom, request.Term-1)
		} else {
			h.raise(&h.electionFor, request.Term)
		}
	}
}

// raise sets a field of h to term, unless it holds a later one.
func (h *changeHistory) raise(field *uint64, term uint64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	*field = max(*field, term)
}

// noteLeader records that term has a leader, and reports whether that is news. won says that it is this node.
func (h *changeHistory) noteLeader(term uint64, won bool) bool {
	h.mu.Lock()
	defer h.mu.Unlock()

	previous := h.leaderTerm
	if term <= previous {
		return false
	}

	h.leaderTerm = term
	if previous == 0 {
		h.countedUpTo = term
		h.recent = make(map[uint64]recentChange)
		return true
	}

	// On slow disks, a transfer's election can time out, and an ordinary one completes it.
	elected := (won || h.electionFor == term) && h.transferFrom < previous
	h.addLocked(leaderChange{Term: term, Unplanned: elected || h.gaveWayIn == previous})
	return true
}

// merge adds the changes that another node knows of. noteLeader must have been called.
func (h *changeHistory) merge(changes []leaderChange) {
	h.mu.Lock()
	defer h.mu.Unlock()

	for _, change := range changes {
		h.addLocked(change)
	}
}

// addLocked records a change, and counts whatever is new about it.
func (h *changeHistory) addLocked(change leaderChange) {
	known, isKnown := h.recent[change.Term]
	if change.Term > h.countedUpTo {
		if !isKnown {
			h.total++
		}
		if change.Unplanned && !known.unplanned {
			h.unplanned++
		}
	}

	if at := time.Now().Add(-change.Age); !isKnown || at.Before(known.at) {
		known.at = at
	}
	known.unplanned = known.unplanned || change.Unplanned
	h.recent[change.Term] = known

	for term, old := range h.recent {
		if time.Since(old.at) > changesWindow {
			delete(h.recent, term)
			h.countedUpTo = max(h.countedUpTo, term)
		}
	}
}

// report returns the changes within changesWindow, in no order.
func (h *changeHistory) report() (changes []leaderChange) {
	h.mu.Lock()
	defer h.mu.Unlock()

	for term, change := range h.recent {
		if age := time.Since(change.at); age <= changesWindow {
			changes = append(changes, leaderChange{Term: term, Age: age, Unplanned: change.unplanned})
		}
	}
	return changes
}

// recentUnplanned returns the number of unplanned changes within changesWindow.
func (h *changeHistory) recentUnplanned() (count int) {
	for _, change := range h.report() {
		if change.Unplanned {
			count++
		}
	}
	return count
}

// LeaderChanges returns how often the leader has changed. It contacts no other node.
func (n *Node) LeaderChanges() (counts LeaderChanges) {
	if recent := n.history.recentUnplanned(); recent >= frequentChanges {
		counts.Frequent = recent
	}

	n.history.mu.Lock()
	defer n.history.mu.Unlock()
	counts.Total, counts.Unplanned = n.history.total, n.history.unplanned
	return counts
}

// leaderChangeLoop records each change of leader.
func (n *Node) leaderChangeLoop() {
	r := n.raft.Load()
	for {
		changed, _ := n.watchLeader()

		// Raft forgets the leader before it raises the term, so reading the term twice proves that they belong together.
		term := r.CurrentTerm()
		_, leader := r.LeaderWithID()
		if leader != "" && r.CurrentTerm() == term {
			n.history.raise(&n.history.transferFrom, n.lastTransferTerm.Load())
			if n.history.noteLeader(term, string(leader) == n.self.ID) {
				n.wg.Go(n.learnLeaderChanges)
			}
		}

		select {
		case <-n.ctx.Done():
			return
		case <-changed:
		}
	}
}

// learnLeaderChanges adds what the other members know. It asks at once, before another can crash, and again when they
// have had time to see the latest change.
func (n *Node) learnLeaderChanges() {
	for _, delay := range []time.Duration{0, 2 * tickInterval} {
		if !n.sleep(delay) {
			return
		}

		members, peers := n.queryMembers(n.ctx)
		for i, peer := range peers {
			if peer.Err == nil && peer.Info.ID == members[i].ID {
				n.history.merge(peer.Info.RecentChanges)
			}
		}
	}
}

// giveWay is TransferLeadership for a leader that has a fault, which makes the change an unplanned one.
func (n *Node) giveWay(address string) error {
	n.history.raise(&n.history.gaveWayIn, n.raft.Load().CurrentTerm())
	err := n.TransferLeadership(address)

	if err != nil && n.Leads() { // its term may yet end with a planned transfer
		n.history.mu.Lock()
		defer n.history.mu.Unlock()
		n.history.gaveWayIn = 0
	}
	return err
}
