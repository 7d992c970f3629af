package cluster

import (
	"errors"
	"net"
	"time"

	"github.com/hashicorp/raft"
)

var errFollowerSilent = errors.New("the follower is not responding")

// busyTime is how long a follower that responds to heartbeats may show no progress: full socket buffers have to drain,
// and its disk has to sync.
const busyTime = 3 * time.Minute

// patiently runs a request to a follower without a fixed deadline. It aborts the request if the follower stops
// responding, or makes no progress for the duration that patience returns. It uses a new connection, because heartbeats
// do not show whether an idle one from the pool still works.
func (t *transport) patiently(id raft.ServerID, target raft.ServerAddress, patience func() time.Duration, request func(*raft.NetworkTransport) error) error {
	n := t.n
	conn, err := (&stream{n}).Dial(target, stallTime)
	if err != nil {
		return err
	}
	defer conn.Close()

	// This transport uses only that connection and has no timeout. Closing the connection aborts the request.
	dedicated := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{Stream: &dialed{newQueue(n.Address), conn}, Logger: newLogger(n.Log)})
	defer dedicated.Close()

	done := make(chan error, 1)
	go func() { done <- request(dedicated) }()
	for begin := time.Since(n.began); err == nil; {
		select {
		case err := <-done:
			return err
		case <-time.After(ticks):
		}

		// An accepted heartbeat (c.sent) shows only that the follower is alive.
		now := time.Since(n.began)
		c := n.contactWith(id)
		switch lastProgress := max(begin, c.advanced); {
		case now-max(lastProgress, c.sent) > stallTime+n.Timeout: // the interval of heartbeats grows with Timeout
			err = errFollowerSilent
		case now-lastProgress > patience():
			err = errors.New("the follower is making no progress")
		}
	}

	conn.Close()
	<-done
	return err
}

// dialed is a raft.StreamLayer for one connection that exists already.
type dialed struct {
	queue
	conn net.Conn
}

// Dial implements raft.StreamLayer.
func (d *dialed) Dial(raft.ServerAddress, time.Duration) (net.Conn, error) { return d.conn, nil }
