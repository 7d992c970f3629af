package cluster

import (
	"errors"
	"net"
	"time"

	"github.com/hashicorp/raft"
)

var errFollowerSilent = errors.New("the follower is not responding")

// busyTimeout is how long a follower that responds to heartbeats may show no progress: full socket buffers have to
// drain, and its disk has to sync.
const busyTimeout = 3 * time.Minute

// callWhileProgressing runs a request to a follower without a fixed deadline. It aborts the request if the follower
// stops responding, or makes no progress for the duration that patience returns. It uses a new connection, because
// heartbeats do not show whether an idle one from the pool still works.
func (t *transport) callWhileProgressing(id raft.ServerID, target raft.ServerAddress, patience func() time.Duration, request func(*raft.NetworkTransport) error) error {
	n := t.n
	conn, err := (&streamLayer{n}).Dial(target, stallTimeout)
	if err != nil {
		return err
	}
	defer conn.Close()

	// This transport uses only that connection and has no timeout. Closing the connection aborts the request.
	dedicated := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{Stream: &singleConnLayer{newConnQueue(n.Address), conn}, Logger: newLogger(n.Log)})
	defer dedicated.Close()

	done := make(chan error, 1)
	go func() { done <- request(dedicated) }()
	for begin := time.Since(n.startedAt); err == nil; {
		select {
		case err := <-done:
			return err
		case <-time.After(tickInterval):
		}

		// An accepted heartbeat (c.lastAckedSend) shows only that the follower is alive.
		now := time.Since(n.startedAt)
		c := n.contactWith(id)
		switch lastProgress := max(begin, c.advancedAt); {
		case now-max(lastProgress, c.lastAckedSend) > stallTimeout+n.Timeout: // the interval of heartbeats grows with Timeout
			err = errFollowerSilent
		case now-lastProgress > patience():
			err = errors.New("the follower is making no progress")
		}
	}

	conn.Close()
	<-done
	return err
}

// singleConnLayer is a raft.StreamLayer for one connection that exists already.
type singleConnLayer struct {
	connQueue
	conn net.Conn
}

// Dial implements raft.StreamLayer.
func (d *singleConnLayer) Dial(raft.ServerAddress, time.Duration) (net.Conn, error) {
	return d.conn, nil
}
