package cluster

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

func TestPreVoteDelays(t *testing.T) {
	const timeout, samples = 300 * time.Millisecond, 100
	delay := func(node string, term int) time.Duration {
		n := &Node{}
		n.Timeout, n.self.ID = timeout, node
		return n.preVoteDelay(uint64(term))
	}

	var leads []time.Duration // of node a over node b
	for term := range samples {
		first := delay("a", term)
		if second := delay("a", term); first != second || first > timeout/5 {
			t.Fatalf("term %d: two peers are asked after %v and %v", term, first, second)
		}
		leads = append(leads, delay("b", term)-first)
	}
	if least, most := slices.Min(leads), slices.Max(leads); least > -timeout/20 || most < timeout/20 {
		t.Errorf("one node is ahead of the other by %v to %v", least, most)
	}
}

func TestBacking(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := &Node{self: identity{ID: "self"}}
		n.setDefaults()
		want := func(candidate string, outranks, backed bool) {
			t.Helper()
			if got := n.back(candidate, outranks); got != backed {
				t.Fatalf("backs %s: %v, want %v", candidate, got, backed)
			}
		}

		want("self", false, true)
		want("worse", false, false)
		want("better", true, true)
		want("self", false, false)
		want("best", true, false) // the first may already have begun its term

		// A candidate that keeps asking leaves half of the time to the others.
		const samples = 120
		free := 0
		for range samples {
			time.Sleep(n.silenceLimit / 12)
			want("better", true, true)
			if n.back("best", true) {
				free++
			}
		}
		if free != samples/2 {
			t.Errorf("another candidate was backed %d times of %d, want half", free, samples)
		}
	})
}

func TestNodeThatSteppedAsideDoesNotStand(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := &Node{startedAt: time.Now()}
		n.setDefaults()
		n.enableVotingFrom(Position{})
		n.noCandidateUntil.Store(int64(time.Second))

		for _, want := range []bool{false, true} {
			if got := n.mayStand(&raft.RequestPreVoteRequest{}); got != want {
				t.Errorf("after %v: may stand: %v, want %v", time.Since(n.startedAt), got, want)
			}
			time.Sleep(time.Second)
		}
	})
}
