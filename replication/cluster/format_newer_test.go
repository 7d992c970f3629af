package cluster

import (
	"errors"
	"testing"

	"qserver/storage/datadir"
)

// A record from a newer version must stop the node without ErrDiverged, which would set its intact data aside.
func TestNewerRecordIsNotDivergence(t *testing.T) {
	n := &Node{Dir: t.TempDir(), events: make(chan error, 1)}
	if (&feeder{node: n}).shouldRetry(datadir.ErrNewerFormat) {
		t.Fatal("the node continues")
	}
	if err := <-n.Events(); !errors.Is(err, datadir.ErrNewerFormat) || errors.Is(err, ErrDiverged) {
		t.Errorf("got %v, want only ErrNewerFormat", err)
	}
}
