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
)

// A server that belongs to no cluster asks all servers of its list who they are. Then one of these happens:
//
//   - One of them belongs to a cluster. If that has had another server at this one's address, this one takes its place. A server with a new address
//     waits until somebody adds it (Node.Add).
//   - All of them have answered, none belongs to a cluster, and at most one has messages. That one founds the cluster, or else that of
//     emptyFounder. All of them are members then.
//
// So no cluster begins while a server is missing that could have messages, or know of a cluster.

// join looks for a cluster, or founds one, until this server belongs to it.
func (n *Node) join() {
	last := ""
	for {
		reason, err := n.tryJoin()
		if err != nil {
			n.end(err)
			return
		}
		n.mu.Lock()
		n.reason = reason
		n.mu.Unlock()
		if reason == "" {
			return
		}
		if reason != last {
			n.Log.Info("not in a cluster yet", "reason", reason)
			last = reason
		}
		if !n.sleep(200 * time.Millisecond) {
			return
		}
	}
}

// tryJoin returns "" when this server belongs to a cluster, else why not.
func (n *Node) tryJoin() (reason string, err error) {
	peers := n.askAll(n.ctx, n.Peers)
	for _, p := range peers {
		if p.Err != nil || p.Info.Cluster == "" {
			continue
		}
		if slices.ContainsFunc(p.Info.Members, func(m Member) bool { return m.ID == n.self.ID }) {
			return "", n.belongTo(p.Info.Cluster)
		}
	}
	for _, p := range peers {
		if p.Err != nil || !p.Info.Leader {
			continue
		}
		switch self := n.info(); {
		case !self.Empty:
			return fmt.Sprintf("%s belongs to a cluster, and this server has messages of its own: move its data directory away, or enqueue them in the cluster; "+
				"to replace the cluster's messages with these, as after a restore, stop all other nodes and move their data away", p.Address), nil
		default:
			if err := n.requestAdmission(p.Address); err != nil {
				return err.Error(), nil
			}
			return "the leader is adding this server", nil
		}
	}
	return n.tryFound(peers)
}

// requestAdmission asks the leader to admit this node at its current address.
func (n *Node) requestAdmission(leader string) error {
	ctx, cancel := context.WithTimeout(n.ctx, 2*changeTimeout)
	defer cancel()
	return n.ask(ctx, http.MethodPost, leader, joinPath, Member{ID: n.self.ID, Address: n.Address}, &struct{}{})
}

// tryFound founds a cluster, if that is this server's part.
func (n *Node) tryFound(peers []Peer) (reason string, err error) {
	var full, missing []string
	for _, p := range peers {
		switch {
		case p.Err != nil:
			missing = append(missing, fmt.Sprintf("%s (%v)", p.Address, p.Err))
		case p.Info.Cluster != "":
			return fmt.Sprintf("%s belongs to a cluster that has no leader now; run qserver cluster there for details", p.Address), nil
		case p.Info.Address != p.Address:
			return fmt.Sprintf("the server at %s identifies itself as %s: its -cluster-listen must match its address in -cluster", p.Address, p.Info.Address), nil
		case !sameList(p.Info.Peers, n.Peers):
			return fmt.Sprintf("%s has a different list: -cluster must be the same on all servers; it has %s, and this server has %s", p.Address,
				strings.Join(p.Info.Peers, ","), strings.Join(n.Peers, ",")), nil
		case !p.Info.Empty:
			full = append(full, p.Address)
		}
	}
	if len(missing) > 0 {
		return "waiting for " + strings.Join(missing, " and ") + ": the cluster forms once all servers in -cluster have responded", nil
	}
	var founder string
	switch len(full) {
	case 0:
		founder = emptyFounder(peers)
	case 1:
		founder = full[0]
	default:
		return fmt.Sprintf("%s have messages, but only one server may; move the data of the others away, and start them with empty data directories", strings.Join(full, " and ")), nil
	}
	if founder != n.Address {
		return "waiting for " + founder + ", which will create the cluster", nil
	}
	for _, p := range peers {
		if err := n.checkReads(p.Address, p.Info.Reads, p.Info.FormatHeldBy); err != nil {
			return err.Error(), nil
		}
	}
	return "", n.found(peers)
}

// emptyFounder chooses among servers without messages. That with the most records may have dedup IDs, as after a restore. Otherwise, and
// to agree with releases that report no Reads, it is the one whose address comes first.
func emptyFounder(peers []Peer) string {
	older := slices.ContainsFunc(peers, func(p Peer) bool { return p.Info.Reads == 0 })
	return slices.MinFunc(peers, func(a, b Peer) int {
		if !older && a.Info.LSN != b.Info.LSN {
			return cmp.Compare(b.Info.LSN, a.Info.LSN)
		}
		return cmp.Compare(a.Address, b.Address)
	}).Address
}

func sameList(a, b []string) bool {
	a, b = slices.Sorted(slices.Values(a)), slices.Sorted(slices.Values(b))
	return slices.Equal(a, b)
}

// found makes the servers a cluster. Its history begins with what this one has: the others get a copy.
func (n *Node) found(peers []Peer) error {
	var c raft.Configuration
	for _, p := range peers {
		c.Servers = append(c.Servers, raft.Server{Suffrage: raft.Voter, ID: raft.ServerID(p.Info.ID), Address: peerAddress(p.Info.ID, p.Address)})
	}
	// It is not the first index: raft takes that for the beginning of all, and would send the others no copy.
	s, err := (*snapshots)(n).Create(raft.SnapshotVersionMax, 2, 1, c, 1, nil)
	if err == nil {
		err = s.Close()
	}
	if err == nil {
		err = n.votes.SetUint64([]byte("CurrentTerm"), 1)
	}
	if err != nil {
		return err
	}
	n.Log.Info("creating the cluster", "members", len(peers))
	if len(peers) == 2 {
		n.Log.Warn("a cluster of two servers stops if either one fails: use three to tolerate a failure")
	}
	return n.belongTo(rand.Text()[:12])
}

// belongTo makes this server a member of a cluster.
func (n *Node) belongTo(cluster string) error {
	self := n.self
	self.Cluster = cluster
	if err := n.files.write(identityFile, &self); err != nil {
		return err
	}
	n.mu.Lock()
	n.self.Cluster = cluster
	n.mu.Unlock()
	return n.startRaft()
}

// AwaitOthers waits until one of the other servers leads, and a majority has confirmed that. The node of o must be closed: then they get on without it.
func AwaitOthers(ctx context.Context, o Options) error {
	o.setDefaults()
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second+8*o.Timeout) // an election can take several rounds
	defer cancel()
	n := &Node{Options: o, ctx: ctx}
	var err error
	if n.key, err = newKey(o.Secret); err != nil {
		return err
	}
	n.network = newNetwork(n)
	defer n.network.close()
	others := slices.DeleteFunc(slices.Clone(o.Peers), func(at string) bool { return at == o.Address })
	for pause := o.Timeout; n.sleep(pause); pause = o.Timeout / 4 { // what this server has confirmed itself counts no more then
		for _, p := range n.askAll(ctx, others) {
			if p.Err == nil && p.Info.Leader {
				return nil
			}
		}
	}
	return fmt.Errorf("%w: a majority of the servers must be running without this one", ErrNoLeader)
}
