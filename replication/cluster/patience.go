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
// stops responding, or makes no progress for the duration that stallLimit returns. It uses a new connection, because
// heartbeats do not show whether an idle one from the pool still works.
func (t *transport) callWhileProgressing(
	id raft.ServerID, target raft.ServerAddress,
	stallLimit func() time.Duration, request func(*raft.NetworkTransport) error,
) error {
	node := t.node
	dialer := &streamLayer{n: node}
	conn, err := dialer.Dial(target, stallTimeout)
	if err != nil {
		return err
	}
	defer conn.Close()

	dedicated := node.singleConnTransport(conn)
	defer dedicated.Close()

	done := make(chan error, 1)
	go func() { done <- request(dedicated) }()

	begin := time.Since(node.startedAt)
	for {
		select {
		case err := <-done:
			return err
		case <-time.After(tickInterval):
		}

		if err := node.checkProgress(id, begin, stallLimit); err != nil {
			conn.Close() // aborts the request
			<-done
			return err
		}
	}
}

// singleConnTransport returns a Raft transport that uses only conn, and has no timeout.
func (n *Node) singleConnTransport(conn net.Conn) *raft.NetworkTransport {
	return raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream: &singleConnLayer{connQueue: newConnQueue(n.Address), conn: conn},
		Logger: newLogger(n.Log),
	})
}

// checkProgress returns an error if a request must be aborted because the follower is silent or makes no progress.
// begin is the node's uptime when the request started.
func (n *Node) checkProgress(id raft.ServerID, begin time.Duration, stallLimit func() time.Duration) error {
	now := time.Since(n.startedAt)
	follower := n.contactWith(id)
	lastProgress := max(begin, follower.advancedAt)
	lastAlive := max(lastProgress, follower.lastAckedSend) // an accepted heartbeat is no progress

	if now-lastAlive > stallTimeout+n.Timeout { // the interval of heartbeats grows with Timeout
		return errFollowerSilent
	}
	if now-lastProgress > stallLimit() {
		return errors.New("the follower is making no progress")
	}
	return nil
}

// singleConnLayer is a raft.StreamLayer for one connection that exists already.
type singleConnLayer struct {
	connQueue
	conn net.Conn
}

// Dial returns the existing connection, whatever the address. It implements raft.StreamLayer.
func (d *singleConnLayer) Dial(raft.ServerAddress, time.Duration) (net.Conn, error) {
	return d.conn, nil
}
