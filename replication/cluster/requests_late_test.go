package cluster

import (
	"bytes"
	"errors"
	"io"
	"slices"

	"github.com/hashicorp/raft"
)

// CurrentTerm returns Raft's term.
func (n *Node) CurrentTerm() uint64 { return n.raft.Load().CurrentTerm() }

func (n *Node) serverAt(address string) raft.Server {
	all := n.servers()
	return all[slices.IndexFunc(all, func(s raft.Server) bool { return hostPort(s.Address) == address })]
}

func (n *Node) requestHeader() raft.RPCHeader {
	return raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(n.self.ID), Addr: []byte(peerAddress(n.self.ID, n.Address))}
}

// RepeatTransfer delivers the request of this node's last leadership transfer.
func (n *Node) RepeatTransfer(address string) error {
	to := n.serverAt(address)
	return n.network.transport.TimeoutNow(to.ID, to.Address, &raft.TimeoutNowRequest{RPCHeader: n.requestHeader()}, nil)
}

// DelaySnapshot prepares a snapshot request, and returns a function that delivers it without its last missing bytes.
func (n *Node) DelaySnapshot() (deliver func(address string, missing int) (accepted bool), err error) {
	meta, _, err := (*snapshots)(n).Open("")
	if err != nil {
		return nil, err
	}
	c, err := n.openOutgoingSnapshot(func() {})
	if err != nil {
		return nil, err
	}
	defer c.Close()
	data, err := io.ReadAll(c)
	request := raft.InstallSnapshotRequest{RPCHeader: n.requestHeader(), SnapshotVersion: meta.Version, Term: n.CurrentTerm(), LastLogIndex: meta.Index,
		LastLogTerm: meta.Term, Configuration: raft.EncodeConfiguration(meta.Configuration), ConfigurationIndex: meta.ConfigurationIndex, Size: c.size}
	return func(address string, missing int) bool {
		var response raft.InstallSnapshotResponse
		to := n.serverAt(address)
		err := n.network.transport.NetworkTransport.InstallSnapshot(to.ID, to.Address, &request, &response, bytes.NewReader(data[:len(data)-missing]))
		return err == nil && response.Success
	}, err
}

// DelayEntries prepares a request with the leader's last entry, and returns a function that delivers it. If forked, it is from a
// later leader that has another entry there.
func (n *Node) DelayEntries() (deliver func(address string, forked bool) (accepted bool), err error) {
	var previous, last raft.Log
	index := n.raft.Load().LastIndex()
	err = errors.Join(n.raftLog.GetLog(index-1, &previous), n.raftLog.GetLog(index, &last))
	request := raft.AppendEntriesRequest{RPCHeader: n.requestHeader(), Term: n.CurrentTerm(), PrevLogEntry: previous.Index,
		PrevLogTerm: previous.Term, Entries: []*raft.Log{&last}}
	return func(address string, forked bool) bool {
		if forked {
			request.Term++
			last.Term++
		}
		var response raft.AppendEntriesResponse
		to := n.serverAt(address)
		return n.network.transport.NetworkTransport.AppendEntries(to.ID, to.Address, &request, &response) == nil && response.Success
	}, err
}
