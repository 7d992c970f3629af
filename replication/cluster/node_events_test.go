package cluster

import "testing"

func TestFirstReasonToEndIsKept(t *testing.T) {
	n := &Node{events: make(chan error, 1)}
	n.trySendEvent(ErrReopen)
	n.requestStop(errForked)
	n.requestStop(errCorrupt)
	if got := <-n.Events(); got != errForked {
		t.Errorf("after two failures, the event is %v, want the first: %v", got, errForked)
	}
}
