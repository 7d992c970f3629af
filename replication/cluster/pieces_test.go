package cluster

import (
	"log/slog"
	"net"
	"testing"

	"github.com/hashicorp/raft"

	"qserver/e2e/support/faultfs"
)

// A follower reads its term for the response before it compares terms. If a heartbeat raises the term in between, it reports success with
// the old one. Raft takes any success to mean that the follower has all entries of the request, and counts them toward a majority.
func TestSuccessMeansThatAllPiecesWereSent(t *testing.T) {
	log := slog.New(slog.DiscardHandler)
	entries, err := openEntryLog(logDir, logOptions{fs: faultfs.New(), keepBytes: 1 << 20, log: log})
	if err != nil {
		t.Fatal(err)
	}
	defer entries.close()
	near, far := net.Pipe()
	defer near.Close()
	open := func(s *singleConnLayer) *raft.NetworkTransport {
		over := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{Stream: s, MaxPool: 1, Logger: newLogger(log)})
		t.Cleanup(func() { over.Close() })
		return over
	}
	port := &singleConnLayer{connQueue: newConnQueue("follower")}
	follower := open(port)
	port.put(far)
	leader := &transport{NetworkTransport: open(&singleConnLayer{newConnQueue("leader"), near}), node: &Node{raftLog: entries, contacts: make(map[raft.ServerID]contact)}}

	request := raft.AppendEntriesRequest{Term: 2}
	for i := range uint64(3) {
		request.Entries = append(request.Entries, &raft.Log{Index: i + 1, Term: 2, Data: make([]byte, maxPartBytes)})
	}
	var response raft.AppendEntriesResponse
	done := make(chan error)
	go func() { done <- leader.AppendEntries("id", "follower", &request, &response) }()
	for received, term := 0, uint64(1); ; term = 2 {
		select {
		case rpc := <-follower.Consumer():
			received += len(rpc.Command.(*raft.AppendEntriesRequest).Entries)
			rpc.Respond(&raft.AppendEntriesResponse{Term: term, Success: true}, nil)
		case err := <-done:
			if err != nil || !response.Success || received != len(request.Entries) {
				t.Errorf("the follower has %d of %d entries; success: %t, error: %v", received, len(request.Entries), response.Success, err)
			}
			return
		}
	}
}
