package cluster

import (
	"log/slog"
	"net"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// Followers avoid a split vote only if their delays differ. Within one node, all peers must share a delay: the candidate proceeds at
// the median of separate ones, which is about the same on every node.
func TestPreVoteDelays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const timeout, samples = 300 * time.Millisecond, 100
		closed, _ := net.Pipe()
		closed.Close()
		over := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{Stream: &singleConnLayer{newConnQueue("node"), closed},
			Logger: newLogger(slog.New(slog.DiscardHandler))})
		defer over.Close()
		delay := func(node string, peer raft.ServerID, term int) time.Duration {
			n := &Node{ctx: t.Context()}
			n.Timeout, n.self.ID = timeout, node
			from, began := &transport{NetworkTransport: over, node: n}, time.Now()
			if from.RequestPreVote(peer, "peer", &raft.RequestPreVoteRequest{Term: uint64(term)}, new(raft.RequestPreVoteResponse)) == nil {
				t.Fatal("a closed connection has responded")
			}
			return time.Since(began)
		}
		var leads []time.Duration // of node a over node b
		for term := range samples {
			first := delay("a", "c", term)
			if second := delay("a", "d", term); first != second || first > timeout/5 {
				t.Fatalf("term %d: two peers are asked after %v and %v", term, first, second)
			}
			leads = append(leads, delay("b", "c", term)-first)
		}
		if least, most := slices.Min(leads), slices.Max(leads); least > -timeout/20 || most < timeout/20 {
			t.Errorf("one node is ahead of the other by %v to %v", least, most)
		}
	})
}
