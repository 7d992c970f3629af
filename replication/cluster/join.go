package cluster

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"qserver/replication/secretkey"
)

// The methods in this file run on the goroutine of join, except that others call requestAdmission and InCluster.

// A node that belongs to no cluster requests the Info of every node in Options.Peers. It proceeds in two cases:
//
//   - One of them belongs to a cluster. If that cluster has a member at this node's address, this node replaces it. A
//     node with a new address waits until an operator adds it (Node.Add).
//   - All have responded, none belongs to a cluster, and at most one has messages. That one, or else the one that
//     chooseFounderAmongEmpty chooses, creates a cluster with all of them as members.
//
// A cluster is therefore never created while a node is unreachable that might have messages, or know of a cluster.
// Neither case applies while it would put older data into the directory of a restore (Options.Restore).

const adviceFinishRestore = "restart all nodes with the restored data directory, or abandon the restore; " +
	"see docs/kubernetes.md#roll-back-after-a-restore"

// join keeps trying to join or create a cluster, until that succeeds or the node closes. Meanwhile it shows what it is
// waiting for in the node's status and log. An error stops the node.
func (n *Node) join() {
	const retryPause = 200 * time.Millisecond

	loggedReason := ""
	for {
		reason, err := n.tryJoin()
		if err != nil {
			n.requestStop(err)
			return
		}

		n.mu.Lock()
		n.notJoinedReason = reason
		n.mu.Unlock()
		if reason == "" { // joined
			return
		}

		if reason != loggedReason {
			n.Log.Info("not in a cluster yet", "reason", reason)
			loggedReason = reason
		}

		if !n.sleep(retryPause) {
			return
		}
	}
}

// tryJoin makes one attempt to join or create a cluster. reason is "" on success, and otherwise tells the operator what
// the node is waiting for. An error is fatal.
func (n *Node) tryJoin() (reason string, err error) {
	peers := n.queryAll(n.ctx, n.Peers)

	// If a cluster already lists this node as a member, adopt that cluster.
	isSelf := func(member Member) bool { return member.ID == n.self.ID }
	for _, peer := range peers {
		if peer.Err != nil || peer.Info.Cluster == "" {
			continue
		}
		if slices.ContainsFunc(peer.Info.Members, isSelf) {
			return "", n.adoptCluster(peer.Info.Cluster)
		}
	}

	// Otherwise ask a leader for admission, if there is one. A later attempt then finds this node listed.
	for _, peer := range peers {
		if peer.Err != nil || !peer.Info.Leader {
			continue
		}
		if peer.Info.Restore < n.Restore {
			return peer.Address + " leads with the data from before the restore: " + adviceFinishRestore, nil
		}
		return n.applyForMembership(peer.Address), nil
	}

	return n.tryCreateCluster(peers)
}

// applyForMembership asks the leader to admit this node, unless it has messages, and returns what it now waits for.
func (n *Node) applyForMembership(leader string) (reason string) {
	switch info := n.info(); {
	case info.hasMessages():
		return fmt.Sprintf("%s belongs to a cluster, and this server has messages of its own: "+
			"move its data directory away, or enqueue them in the cluster; "+
			"to replace the cluster's messages with these, as after a restore, "+
			"stop all other nodes and move their data away", leader)
	case !info.Empty:
		return waitingForData(n.Address)
	}

	if err := n.requestAdmission(leader); err != nil {
		return err.Error()
	}
	return "the leader is adding this server"
}

// requestAdmission asks the leader to admit this node at its current address.
func (n *Node) requestAdmission(leader string) error {
	ctx, cancel := context.WithTimeout(n.ctx, 2*changeTimeout)
	defer cancel()

	self := Member{ID: n.self.ID, Address: n.Address}
	var emptyResponse struct{}
	return n.callPeer(ctx, http.MethodPost, leader, joinPath, self, &emptyResponse)
}

// tryCreateCluster creates a cluster if all peers are ready and this node is the chosen founder. Otherwise waitReason
// tells the operator what the node is waiting for, and the caller retries. An error is fatal.
func (n *Node) tryCreateCluster(peers []Peer) (waitReason string, err error) {
	founder, waitReason := n.chooseFounder(peers)
	if waitReason != "" {
		return waitReason, nil
	}
	if founder != n.Address {
		return "waiting for " + founder + ", which will create the cluster", nil
	}

	for _, peer := range peers {
		if peer.Info.Restore > n.Restore {
			return peer.Address + " expects the data of a later restore: " + adviceFinishRestore, nil
		}
		if err := n.checkPeerReadsFormat(&peer); err != nil {
			return err.Error(), nil // not fatal: wait for the peer to be upgraded
		}
	}

	store := n.attachedStore()
	if store == nil {
		return waitingForData(n.Address), nil
	}
	if err := store.AbortBatchesIfIncomplete(); err != nil {
		return "", fmt.Errorf("abort the batches that may lack members: %w", err)
	}

	return "", n.createCluster(peers)
}

func waitingForData(address string) string { return "waiting for " + address + " to open its data" }

// chooseFounder returns the address of the peer that creates the cluster, or the reason why none can yet.
func (n *Node) chooseFounder(peers []Peer) (founder, reason string) {
	var withMessages, missing []string
	for _, peer := range peers {
		switch {
		case peer.Err != nil:
			missing = append(missing, fmt.Sprintf("%s (%v)", peer.Address, peer.Err))
		case peer.Info.Cluster != "":
			return "", fmt.Sprintf("%s belongs to a cluster that has no leader now; "+
				"run qserver cluster there for details", peer.Address)
		case peer.Info.Address != peer.Address:
			return "", fmt.Sprintf("the server at %s identifies itself as %s: "+
				"its -cluster-listen must match its address in -cluster", peer.Address, peer.Info.Address)
		case !sameElements(peer.Info.Peers, n.Peers):
			theirList := strings.Join(peer.Info.Peers, ",")
			ourList := strings.Join(n.Peers, ",")
			return "", fmt.Sprintf("%s has a different list: -cluster must be the same on all servers; "+
				"it has %s, and this server has %s", peer.Address, theirList, ourList)
		case !peer.Info.Empty:
			withMessages = append(withMessages, peer.Address)
		}
	}

	if len(missing) > 0 {
		servers := strings.Join(missing, " and ")
		return "", "waiting for " + servers + ": the cluster forms once all servers in -cluster have responded"
	}

	// The cluster starts with its founder's data, so at most one server may have messages.
	switch len(withMessages) {
	case 0:
		hasRecords := func(peer Peer) bool { return peer.Info.LSN > 0 }
		if n.Restore > 0 && !slices.ContainsFunc(peers, hasRecords) {
			return "", "the cluster has no restored data: restore a backup, or abandon this restore; " +
				"see docs/kubernetes.md#back-up-and-restore"
		}
		return chooseFounderAmongEmpty(peers), ""
	case 1:
		return withMessages[0], ""
	default:
		for _, peer := range peers {
			if !peer.Info.Empty && !peer.Info.hasMessages() {
				return "", waitingForData(peer.Address)
			}
		}

		servers := strings.Join(withMessages, " and ")
		return "", fmt.Sprintf("%s have messages, but only one server may; "+
			"move the data of the others away, and start them with empty data directories", servers)
	}
}

// chooseFounderAmongEmpty returns the address of the node that creates the cluster if none has messages. It prefers the
// one with the most records, which may have dedup IDs, as after a restore. On a tie it takes the lowest address. peers
// must not be empty.
func chooseFounderAmongEmpty(peers []Peer) string {
	best := slices.MinFunc(peers, func(a, b Peer) int {
		return cmp.Or(cmp.Compare(b.Info.LSN, a.Info.LSN), cmp.Compare(a.Address, b.Address))
	})
	return best.Address
}

// sameElements reports whether a and b have the same elements, in any order.
func sameElements(a, b []string) bool {
	sortedA := slices.Sorted(slices.Values(a))
	sortedB := slices.Sorted(slices.Values(b))
	return slices.Equal(sortedA, sortedB)
}

// createCluster creates a cluster with all peers as voters. Its history starts with this node's data, which the others
// receive as a snapshot.
func (n *Node) createCluster(peers []Peer) error {
	var membership raft.Configuration
	for _, peer := range peers {
		membership.Servers = append(membership.Servers, raft.Server{
			Suffrage: raft.Voter,
			ID:       raft.ServerID(peer.Info.ID),
			Address:  peerAddress(peer.Info.ID, peer.Address),
		})
	}

	// Record the first membership in a Raft snapshot, which needs no data because the store has it. The log then starts
	// after firstSnapshotIndex. Raft finds no entry 1 to send to the others, so it sends them a snapshot.
	const (
		term            = 1
		membershipIndex = 1
	)
	snapshot, err := n.asSnapshotStore().Create(
		raft.SnapshotVersionMax, firstSnapshotIndex, term, membership, membershipIndex, nil)
	if err != nil {
		return err
	}
	if err := snapshot.Close(); err != nil {
		return err
	}

	// A member whose votes lack its snapshot's term would count as corrupt at its next start.
	if err := n.votes.setFirstTerm(term); err != nil {
		return fmt.Errorf("%w: the first term was not written: %w", ErrDisk, err)
	}

	n.Log.Info("creating the cluster", "members", len(peers))
	if len(peers) == 2 {
		n.Log.Warn("a cluster of two servers stops if either one fails: use three to tolerate a failure")
	}

	const clusterIDLength = 12
	clusterID := rand.Text()[:clusterIDLength]
	return n.adoptCluster(clusterID) // saves the ID and starts Raft
}

// adoptCluster durably records the cluster's ID in this node's identity, and starts Raft.
func (n *Node) adoptCluster(clusterID string) error {
	self := n.self
	self.Cluster = clusterID
	if err := n.files.write(identityFile, &self); err != nil {
		return err
	}

	n.mu.Lock()
	n.self.Cluster = clusterID
	n.mu.Unlock()

	return n.startRaft()
}

// InCluster reports whether this node has created or joined a cluster. The store asks while it recovers.
func (n *Node) InCluster() bool { return n.clusterID() != "" }

// AwaitOthers waits until another node is the leader, confirmed by a majority. The node that options describes must be
// closed, so success proves that the cluster works without it. After a timeout, the error wraps ErrNoLeader.
func AwaitOthers(ctx context.Context, options Options) error {
	options.setDefaults()
	timeout := 10*time.Second + 8*options.Timeout // an election can take several rounds
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	// Querying the others needs only a node's key and network, without its files or Raft.
	clusterKey, err := secretkey.New(options.Secret)
	if err != nil {
		return err
	}
	node := &Node{Options: options, ctx: ctx, key: clusterKey}
	node.network = newNetwork(node)
	defer node.network.close()

	isSelf := func(address string) bool { return address == options.Address }
	others := slices.DeleteFunc(slices.Clone(options.Peers), isSelf)

	// Wait a full election timeout first. Until then, a leader's confirmation may still rest on this node's last
	// response.
	pause := options.Timeout
	for node.sleep(pause) {
		peers := node.queryAll(ctx, others)
		for _, peer := range peers {
			if peer.Err == nil && peer.Info.Leader {
				return nil
			}
		}
		pause = options.Timeout / 4
	}

	return fmt.Errorf("%w: a majority of the servers must be running without this one", ErrNoLeader)
}
