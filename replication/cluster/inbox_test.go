package cluster

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// The test plays Raft's main goroutine, in term 3 and busy with a request when a heartbeat arrives.
func TestHeartbeatFastPath(t *testing.T) {
	for _, tt := range []struct {
		name          string
		role          raft.RaftState
		running       any
		beat, adopted uint64 // the heartbeat's term, and the node's term later in the request
		fast          bool
	}{
		{"a slow write", raft.Follower, &raft.AppendEntriesRequest{Term: 3}, 3, 3, true},
		{"a snapshot of a new leader", raft.Follower, &raft.InstallSnapshotRequest{Term: 4}, 4, 4, true},
		{"a new term is being stored", raft.Follower, &raft.AppendEntriesRequest{Term: 4}, 3, 3, false},
		{"a heartbeat of a new term", raft.Follower, &raft.AppendEntriesRequest{Term: 3}, 4, 3, false},
		{"a vote", raft.Follower, &raft.RequestVoteRequest{Term: 4}, 3, 4, false},
		{"a leadership transfer", raft.Follower, &raft.TimeoutNowRequest{}, 3, 3, false},
		{"a candidate", raft.Candidate, &raft.AppendEntriesRequest{Term: 3}, 3, 3, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var term atomic.Uint64
				var fast atomic.Bool
				term.Store(3)
				requests, responses := make(chan raft.RPC), make(chan raft.RPCResponse, 2)
				in := newInbox(requests)
				go in.run(t.Context(), func() (raft.RaftState, uint64) { return tt.role, term.Load() }, func(*raft.RPC) bool { return false })
				requests <- raft.RPC{Command: tt.running, RespChan: responses}
				rpc := <-in.main
				if snapshot, ok := tt.running.(*raft.InstallSnapshotRequest); ok {
					if beat, ok := rpc.Command.(*raft.AppendEntriesRequest); !ok || beat.Term != snapshot.Term {
						t.Errorf("got %+v, want a heartbeat that makes a candidate follow first", rpc.Command)
					}
					rpc.Respond(nil, nil)
					rpc = <-in.main
				}
				in.heartbeats <- heartbeat{raft.RPC{Command: &raft.AppendEntriesRequest{Term: tt.beat}, RespChan: responses}, func(beat raft.RPC) {
					fast.Store(true)
					beat.Respond(nil, nil)
				}}
				synctest.Wait()
				term.Store(tt.adopted)
				time.Sleep(time.Second)
				if rpc.Respond(nil, nil); !fast.Load() {
					rpc = <-in.main
					rpc.Respond(nil, nil)
				}
				if synctest.Wait(); fast.Load() != tt.fast || len(responses) != 2 {
					t.Errorf("fast path: %v, and %d responses; want %v and 2", fast.Load(), len(responses), tt.fast)
				}
			})
		})
	}
}
