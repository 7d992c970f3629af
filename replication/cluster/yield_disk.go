package cluster

import (
	"fmt"
	"sync"
	"time"
)

// A commit needs only the faster followers' disks, but always the leader's. One slow disk therefore slows the whole
// cluster if it is the leader's, and nobody if it is a follower's. The leader compares itself with its followers at
// each commit, so whatever slows all nodes, such as overload or a large message, is no reason to yield.

const (
	slowCommit             = 80 * time.Millisecond  // a faster commit is not held up; the limit of ulog.Log.SlowSync
	slowCommitWithSnapshot = 500 * time.Millisecond // a backup or a snapshot would burden any leader's disk

	// The leader yields once it has held up this many commits, and three quarters of all, over this period. In a
	// quiet cluster, that takes only two stalls, so their waits must also add up to what a transfer is worth.
	minHeldUpCommits = 4
	minHeldUpPeriod  = 4 * time.Second
	minHeldUpTotal   = time.Second

	// Each transfer reconnects all clients, and it may be leading that makes a disk slow. The pause between a node's
	// transfers therefore doubles within these limits.
	minYieldPause = time.Minute
	maxYieldPause = time.Hour
)

// commitTiming says what a commit has waited for.
type commitTiming struct {
	entries   int
	followers time.Duration // until enough of them had the entries
	ownDisk   time.Duration // for nothing but the leader's disk
}

// heldUpByOwnDisk reports whether the other voters could have made the last commit without this node, and at least
// three times as fast.
func (n *Node) heldUpByOwnDisk(commit commitTiming) bool {
	took := commit.followers + commit.ownDisk
	if took < max(slowCommit, 3*commit.followers) {
		return false
	}
	if store := n.attachedStore(); store != nil && store.Snapshotting() && took < slowCommitWithSnapshot {
		return false
	}

	others := n.otherVotersByProgress()
	fast := 0
	for _, voter := range others {
		if n.keepsUp(voter.ID, uint64(commit.entries)) && 3*n.contactWith(voter.ID).appendTime <= took {
			fast++
		}
	}
	return fast > (len(others)+1)/2
}

// heldUpCommits decides when a leader's disk has held up enough commits. It is safe for concurrent use.
type heldUpCommits struct {
	mu          sync.Mutex
	term        uint64
	period      heldUpPeriod
	verdict     error // why the leader of term should yield, until takeVerdict
	pause       time.Duration
	pausedUntil time.Time
}

// heldUpPeriod counts consecutive commits, of which the first was held up.
type heldUpPeriod struct {
	since       time.Time // the end of the first
	heldUp, all int
	wait        time.Duration // of all that were held up
}

// note records a commit of this node, and how long it has waited for the node's own disk.
func (h *heldUpCommits) note(term uint64, heldUp bool, wait time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()

	if term != h.term {
		h.term = term
		h.verdict = nil
		h.period = heldUpPeriod{}
	}

	p := &h.period
	p.all++
	if heldUp {
		p.heldUp++
		p.wait += wait
	}

	switch {
	case 4*p.heldUp < 3*p.all:
		h.period = heldUpPeriod{}
	case p.all == 1:
		p.since = time.Now()
	case heldUp && p.heldUp >= minHeldUpCommits && p.wait >= minHeldUpTotal && time.Since(p.since) >= minHeldUpPeriod:
		h.verdict = fmt.Errorf("commits wait about %v for this server's disk alone", wait.Round(time.Millisecond))
		h.period = heldUpPeriod{}
	}
}

// takeVerdict returns why the leader of term should yield now, or nil.
func (h *heldUpCommits) takeVerdict(term uint64) error {
	h.mu.Lock()
	defer h.mu.Unlock()

	verdict := h.verdict
	h.verdict = nil
	if term != h.term || time.Now().Before(h.pausedUntil) {
		return nil
	}
	return verdict
}

// startPause suppresses the verdicts that follow a transfer.
func (h *heldUpCommits) startPause() {
	h.mu.Lock()
	defer h.mu.Unlock()

	if time.Since(h.pausedUntil) > maxYieldPause { // the earlier trouble is over
		h.pause = 0
	}
	h.pause = min(max(2*h.pause, minYieldPause), maxYieldPause)
	h.pausedUntil = time.Now().Add(h.pause)
}

// yieldIfDiskIsSlow transfers leadership if this node's disk has held up enough commits.
func (n *Node) yieldIfDiskIsSlow() {
	verdict := n.heldUp.takeVerdict(n.raft.Load().CurrentTerm())
	if verdict == nil {
		return
	}

	transfers := n.transfers.Load()
	n.yieldLeadership(verdict)
	if n.transfers.Load() != transfers { // otherwise there was no successor, and no client has noticed
		n.heldUp.startPause()
	}
}
