package cluster

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"

	"qserver/internal/httpjson"
	records "qserver/storage/queue"
)

// A store holds only committed records, so of any two stores one is a prefix of the other. A node that is restored from
// an old copy can break that: it has forgotten entries and votes, and may form a majority that lacks committed records.
// Raft does not notice. It truncates committed entries, installs a snapshot over them, and treats different entries as
// equal when a term is used twice.
//
// Therefore nodes compare their stores' epochs; every leader begins one, with a random nonce. Nodes that have forked
// open no Raft connections to each other, so the side with a majority keeps running. A node on the other side ends with
// errForked, and SetAsideFor keeps its records.

// errForked is the kind of ErrDiverged in which this node may have the only copy of acknowledged messages.
var errForked = fmt.Errorf("%w: it has committed records that the cluster lacks, probably because a copy of a node's data directory was "+
	"started, either beside the original or as a restore", ErrDiverged)

// lineage identifies the records of a node's store.
type lineage struct {
	Starting bool     `json:"starting"` // the other fields are not known yet
	Cluster  string   `json:"cluster"`
	Leader   bool     `json:"leader"`  // confirmed by a majority
	History  [16]byte `json:"history"` // zero: the node awaits a snapshot
	LSN      uint64   `json:"lsn"`
	Epochs   []epoch  `json:"epochs"`
	Reads    int      `json:"reads"` // newest record format of its version

	LeaderAt string `json:"leader_at,omitempty"` // the address of its leader

	Timeout time.Duration `json:"timeout,omitempty"` // see noteTimeout; 0: its release is older than 1.9
}

// epoch is the part of a history that one leader has written, from LSN on.
type epoch struct {
	Number uint64 `json:"number"`
	Nonce  uint64 `json:"nonce"`
	LSN    uint64 `json:"lsn"`
}

// related reports whether two stores have the same cluster and history ID. Only then can their LSNs be compared.
func (l lineage) related(other lineage) bool {
	if l.History == [16]byte{} {
		return false // the history is unknown
	}

	return l.History == other.History && l.Cluster == other.Cluster
}

// epochAt returns the epoch in which the record with this LSN was written. known is false if the record is too old,
// because a store remembers only its latest epochs.
func (l lineage) epochAt(lsn uint64) (found epoch, known bool) {
	for _, candidate := range slices.Backward(l.Epochs) {
		if candidate.LSN <= lsn {
			return candidate, true
		}
	}

	return epoch{}, false
}

// forked reports whether each store certainly has records that the other lacks.
func (l lineage) forked(other lineage) bool {
	if !l.related(other) {
		return false
	}

	// The stores have forked if different leaders wrote the last LSN that both have.
	lastCommonLSN := min(l.LSN, other.LSN)
	ownEpoch, ownKnown := l.epochAt(lastCommonLSN)
	otherEpoch, otherKnown := other.epochAt(lastCommonLSN)
	if !ownKnown || !otherKnown {
		return false
	}

	return ownEpoch != otherEpoch
}

// lineage returns what other nodes need to detect that their records have diverged from this node's: its store's
// history ID, last LSN and epochs (which leader wrote which records). During a reopen, it uses the store that was
// attached last.
func (n *Node) lineage() lineage {
	if n.raft.Load() == nil {
		return lineage{Starting: true}
	}

	n.raftLog.mu.RLock()
	hasClusterData := n.raftLog.base.index != 0 // it has founded the cluster or received a snapshot
	n.raftLog.mu.RUnlock()

	n.mu.Lock()
	store := n.server.Store
	n.mu.Unlock()

	own := lineage{
		Cluster:  n.clusterID(),
		Leader:   n.Confirmed(), // whether this node leads, confirmed by a majority
		LeaderAt: n.leaderAddress(),
		Reads:    records.NewestFormat, // the newest record format that it can read
		Timeout:  n.Timeout,
	}

	if hasClusterData {
		own.History = store.History()
		own.LSN = store.AppliedLSN()

		// Read the epochs after the LSN, so that they cover every record up to that LSN.
		for _, storeEpoch := range store.Epochs() {
			own.Epochs = append(own.Epochs, epoch(storeEpoch))
		}
	}

	return own
}

// lineageQuery makes infoPath respond with a lineage.
const lineageQuery = "lineage"

// serveInfo responds with this node's Info, or with its lineage if the query is lineageQuery.
func (n *Node) serveInfo(w http.ResponseWriter, r *http.Request) {
	if r.URL.RawQuery == lineageQuery {
		httpjson.Write(w, http.StatusOK, n.lineage())
		return
	}

	httpjson.Write(w, http.StatusOK, n.info())
}

// lineageOf asks the node at address which records its store has. It fails if that node is still starting, or runs a
// release before 1.9.
func (n *Node) lineageOf(ctx context.Context, address string) (theirs lineage, err error) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()

	const path = infoPath + "?" + lineageQuery
	if err := n.callPeer(ctx, http.MethodGet, address, path, nil, &theirs); err != nil {
		return theirs, err
	}
	if theirs.Starting {
		return theirs, errors.New("it is starting")
	}
	if theirs.Timeout == 0 {
		return theirs, n.queryOne(ctx, address).Err // only its Info has the version
	}

	n.tooOld.Delete(address)
	return theirs, nil
}

// checkConnectable returns an error if Raft must not connect to a node: it does not respond or is starting, its records
// have forked from this node's, or it cannot read the active data format. It also returns that node's lineage.
func (n *Node) checkConnectable(ctx context.Context, address string) (lineage, error) {
	theirs, err := n.lineageOf(ctx, address)
	if err != nil {
		return theirs, err
	}
	if theirs.forked(n.lineage()) {
		return theirs, fmt.Errorf("the records of %s have diverged from this server's", address)
	}

	return theirs, n.checkAcceptsFormat(address, theirs.Reads, "")
}

// checkOverwritable returns an error if a snapshot of this node's store would destroy records of another node. Records
// in this node's Raft log count as its own: a new leader cannot apply them until a majority has its log, which may
// require this very snapshot.
func (n *Node) checkOverwritable(address string) error {
	theirs, err := n.lineageOf(n.ctx, address)
	own := n.lineage()
	if err != nil {
		return err
	}

	diverged := theirs.forked(own)
	sameHistory := theirs.related(own) // otherwise their LSNs cannot be compared
	if diverged || (sameHistory && theirs.LSN > max(own.LSN, n.loggedLSN())) {
		return fmt.Errorf("%s has records that this server lacks", address)
	}

	return nil
}

// loggedLSN returns the LSN of the last record in the Raft log, or 0 if none can be read. A run (a batch of records)
// may be split into parts, one per entry, and counts only if the log has its last part.
func (n *Node) loggedLSN() uint64 {
	lastIndex, _ := n.raftLog.LastIndex()
	for index := lastIndex; index > 0; index-- {
		runPart, hasRecords, err := readPart(n.raftLog, index)
		if err != nil {
			break
		}
		if hasRecords && runPart.isLastOfRun() {
			return runPart.End.LSN
		}
	}

	return 0
}

// checkFork compares this node's store with the leader's, and returns errForked if each has records that the other
// lacks. Raft does not notice such a fork, which starting an old copy of a data directory can cause. It returns nil if
// no leader responds, and ErrDisk if an I/O error keeps it from deciding.
func (n *Node) checkFork() error {
	store := n.attachedStore()
	if store == nil || n.servingAsLeader.Load() {
		return nil
	}

	own := n.lineage() // which leader wrote which of the store's records
	leader := n.leaderAddress()

	// Ask the leader. If it is unknown, ask all other members, in order to find it.
	addresses := n.possibleLeaders(leader)
	errs := make([]error, len(addresses))
	var wg sync.WaitGroup
	for i, address := range addresses {
		wg.Go(func() { errs[i] = n.checkForkAt(address, own) })
	}
	wg.Wait()

	forkErr := errors.Join(errs...)
	if forkErr == nil {
		return nil
	}

	// A snapshot may have arrived in the meantime. It replaces the store, so the old records no longer matter.
	snapshotWaits, err := n.snapshotWaits()
	if err != nil {
		return err
	}
	if snapshotWaits || n.attachedStore() != store {
		return nil
	}
	return forkErr
}

// possibleLeaders returns the addresses of the other members that may lead: leader or, if that is "", all of them.
func (n *Node) possibleLeaders(leader string) (addresses []string) {
	for _, member := range n.members() {
		mayLead := leader == "" || member.Address == leader
		if mayLead && member.Address != n.Address {
			addresses = append(addresses, member.Address)
		}
	}

	return addresses
}

// checkForkAt returns errForked if this node's records, which own describes, conflict with the leader's. It asks the
// node at address and, if that is a follower with conflicting records, its leader too. An unreachable node proves
// nothing, so the result is then nil.
func (n *Node) checkForkAt(address string, own lineage) error {
	theirs, err := n.lineageOf(n.ctx, address)
	if err != nil || !theirs.forked(own) {
		return nil
	}

	if !theirs.Leader {
		// Only a leader's records decide. Ask this member's leader, which may have moved since the fork.
		address = theirs.LeaderAt
		if address == "" {
			return nil
		}

		theirs, err = n.lineageOf(n.ctx, address)
		if err != nil {
			return nil
		}
		if !theirs.Leader || !theirs.forked(own) {
			return nil
		}
	}

	return fmt.Errorf("%w: LSN %d differs on the leader %s", errForked, min(own.LSN, theirs.LSN), address)
}

// forkLoop stops the node if its committed records conflict with the leader's. Such a fork begins with a new leader, so
// it checks soon after each election, and less often the longer that leader stays.
func (n *Node) forkLoop() {
	const (
		firstWait   = 100 * time.Millisecond
		longestWait = 10 * time.Second
	)

	elected, leaderLostAt := n.watchLeader()
	wait := firstWait

	for {
		select {
		case <-n.ctx.Done():
			return
		case <-elected:
			elected, leaderLostAt = n.watchLeader()
			wait = firstWait
		case <-time.After(wait):
			if err := n.checkFork(); err != nil {
				n.requestStop(err)
				return
			}

			hasLeader := leaderLostAt.IsZero()
			if hasLeader {
				wait = min(2*wait, longestWait)
			} else {
				wait = tickInterval
			}
		}
	}
}
