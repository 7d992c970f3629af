package cluster

import (
	"strings"
	"testing"
)

func TestLagDuringSnapshotIsExplained(t *testing.T) {
	m := MemberStatus{State: StateOK, LSN: 1}
	m.addLag(lag{Due: 100, ReceivingSnapshot: true}, "a:1")
	if m.State != StateCatchingUp || !strings.Contains(m.Error, "snapshot") || !strings.Contains(m.Advice, "snapshot") || strings.Contains(m.Advice, "too slow") {
		t.Errorf("got %+v, want that it receives a snapshot", m)
	}
}

func TestLagOfEmptyMemberIsCounted(t *testing.T) {
	joining := MemberStatus{Reachable: true}
	joining.markCatchingUp()
	status := Status{Members: []MemberStatus{joining, joining}}

	peers := make([]Peer, 2)
	peers[1].Info.setProblem(errNoStore)
	status.addLags(&Info{LSN: 100}, peers)

	if empty, opening := status.Members[0].Lag, status.Members[1].Lag; empty != 100 || opening != 0 {
		t.Errorf("got a lag of %d with an empty store and %d with an unopened one, want 100 and 0", empty, opening)
	}
}
