package cluster

import (
	"errors"

	"github.com/hashicorp/raft"

	"qserver/replication/release"
)

// A node that runs a release before 1.9 counts as unreachable, and Raft neither connects to it nor gets its requests.
// Whichever side has the majority keeps running, and the other waits until it is restarted with a suitable release.
//
// Raft's requests carry no version, so they are refused by their sender's address. A node queries its peers before it
// first votes, at every tick while it has no leader, and soon after each election.

// noteVersion records the version of the node at address, and returns an error if that is too old.
func (n *Node) noteVersion(address, version string) error {
	err := release.Check(address, version)
	if err == nil {
		n.tooOld.Delete(address)
		return nil
	}

	if _, known := n.tooOld.Swap(address, true); !known {
		n.Log.Error("a server of the cluster is refused", "error", err)
	}
	return err
}

// isFromOldRelease reports whether a request of Raft comes from a node that noteVersion has refused.
func (n *Node) isFromOldRelease(rpc *raft.RPC) bool {
	request, ok := rpc.Command.(raft.WithRPCHeader)
	if !ok {
		return false
	}

	sender := raft.ServerAddress(request.GetRPCHeader().Addr)
	_, refused := n.tooOld.Load(hostPort(sender))
	return refused
}

// adviseOnOldRelease sets s.Advice if this node knows no leader, and has refused one of peers.
func (s *Status) adviseOnOldRelease(peers []Peer) {
	for _, peer := range peers {
		if s.Leader == "" && errors.Is(peer.Err, release.ErrTooOld) {
			s.Advice = peer.Err.Error()
		}
	}
}
