package cluster

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"
)

// transport carries Raft's requests. A node's address in Raft's configuration is ID@HOST:PORT. A server that has lost
// its disk returns with a new ID, and must not receive the requests for its predecessor.
//
// Raft calls it from several goroutines.
type transport struct {
	*raft.NetworkTransport
	node  *Node
	inbox *inbox
}

// stallTimeout is how long a transfer between nodes may stall before it is aborted.
const stallTimeout = 10 * time.Second

// maxIdleConns is the size of Raft's connection pool for each peer.
const maxIdleConns = 4

// startTransport creates Raft's transport, which starts accepting connections.
func (w *network) startTransport() *transport {
	config := &raft.NetworkTransportConfig{
		Stream:          &streamLayer{n: w.node},
		MaxPool:         maxIdleConns,
		MaxRPCsInFlight: 1,
		Timeout:         stallTimeout,
		Logger:          newLogger(w.node.Log),
	}
	t := &transport{node: w.node, NetworkTransport: raft.NewNetworkTransportWithConfig(config)}
	t.inbox = newInbox(t.NetworkTransport.Consumer())

	w.mu.Lock()
	defer w.mu.Unlock()
	w.transport = t
	return t
}

// retryOnDeadConns runs request, which must be idempotent, and repeats it if it fails promptly on an open connection.
//
// After a peer restarts, all pooled connections to it are dead, and each failure discards only one. A leader soon gets
// rid of them through its heartbeats. But a candidate asks for a vote only once, so each could cost it an election.
func (t *transport) retryOnDeadConns(request func() error) (err error) {
	begin := time.Now()
	for range maxIdleConns + 1 {
		err = request()
		if err == nil {
			return nil
		}

		_, unreachable := errors.AsType[dialError](err)
		if unreachable || time.Since(begin) > t.node.Timeout {
			break
		}
	}

	return err
}

// AppendEntries sends a follower entries, the commit index, or a heartbeat.
func (t *transport) AppendEntries(
	id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) (err error) {
	if len(args.Entries) > 0 {
		err = t.sendPieces(id, target, args, resp)
	} else {
		err = t.sendEntries(t.NetworkTransport, id, target, *args, resp)
	}

	// After a failure, wait for the follower to return, which avoids Raft's long backoff.
	if err != nil && args.PrevLogEntry > 0 { // heartbeats have no PrevLogEntry, and are retried soon anyway
		t.awaitPeer(id, target, args.Term)
	}
	return err
}

// sendEntries sends one request to a follower, and records the follower's progress if it is accepted.
func (t *transport) sendEntries(
	via *raft.NetworkTransport, id raft.ServerID, target raft.ServerAddress,
	request raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	if err := t.node.requireTerm(request.Term); err != nil {
		return err
	}

	// The follower applies its entries up to the commit index, so lower that to what is safe. Raft counts this node's
	// entries as stored before they are fsynced. And beyond the end of this request, the follower may still have an old
	// leader's entries.
	matchIndex := request.PrevLogEntry + uint64(len(request.Entries))
	request.LeaderCommitIndex = min(request.LeaderCommitIndex, t.node.raftLog.syncedIndex(), matchIndex)

	sentAt := time.Since(t.node.startedAt)
	if err := via.AppendEntries(id, target, &request, resp); err != nil {
		return err
	}

	if resp.Success && resp.Term == request.Term {
		t.node.noteContact(id, request.Term, sentAt, matchIndex)
	}
	return nil
}

// awaitPeer waits until a member accepts a connection, its ID or address leaves the configuration, or this node no
// longer leads in term. Raft's own backoff would keep a node that has returned waiting for up to ten seconds.
func (t *transport) awaitPeer(id raft.ServerID, target raft.ServerAddress, term uint64) {
	r := t.node.raft.Load()
	if r == nil {
		return // Raft has not started
	}

	isTarget := func(server raft.Server) bool { return server.ID == id && server.Address == target }
	dialer := &streamLayer{n: t.node}
	for r.State() == raft.Leader && r.CurrentTerm() == term {
		if !slices.ContainsFunc(t.node.servers(), isTarget) {
			return
		}

		conn, err := dialer.Dial(target, time.Second)
		if err == nil {
			conn.Close()
			return
		}

		if !t.node.sleep(100 * time.Millisecond) {
			return
		}
	}
}

// peerAddress formats a node's address for Raft's configuration, as ID@HOST:PORT.
func peerAddress(id, hostPort string) raft.ServerAddress {
	return raft.ServerAddress(id + "@" + hostPort)
}

// hostPort returns the HOST:PORT of an address in Raft's configuration, which has the form ID@HOST:PORT.
func hostPort(raftAddress raft.ServerAddress) string {
	_, hostAndPort, _ := strings.Cut(string(raftAddress), "@")
	return hostAndPort
}

// streamLayer implements raft.StreamLayer. Each connection starts with a line that holds the IDs of the cluster and of
// the target node.
type streamLayer struct{ n *Node }

// dialError is a failure to open a connection.
type dialError struct{ error }

func (e dialError) Unwrap() error { return e.error }

// Dial opens a Raft connection to target. It implements raft.StreamLayer. Its errors are of type dialError, so that
// callers can tell an unreachable node from a failed request.
func (s *streamLayer) Dial(target raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	conn, err := s.connect(target, timeout)
	if err != nil {
		return nil, dialError{err}
	}
	return conn, nil
}

// connect opens a Raft connection to target, which has the form ID@HOST:PORT. The connection is closed with the
// network, at the latest.
func (s *streamLayer) connect(target raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(s.n.ctx, min(timeout, 2*time.Second))
	defer cancel()

	// Raft must not reach a node whose committed records conflict with this one's, or that cannot read their format.
	theirs, err := s.n.checkConnectable(ctx, hostPort(target))
	if err != nil {
		return nil, err
	}

	conn, err := s.n.dialTLS(ctx, hostPort(target), protocolRaft)
	if err != nil {
		return nil, err
	}

	// Name the cluster and the intended node, so that another node at this address can refuse the connection.
	id, _, _ := strings.Cut(string(target), "@")
	if _, err := fmt.Fprintf(conn, "%s %s\n", s.n.clusterID(), id); err != nil {
		return nil, errors.Join(err, conn.Close())
	}

	s.n.noteTimeout(raft.ServerID(id), theirs.Timeout)
	return s.n.network.trackOutgoing(conn)
}

// trackOutgoing registers conn to be closed with the network. If that is closed already, it closes conn and fails.
func (w *network) trackOutgoing(conn *tls.Conn) (net.Conn, error) {
	w.mu.Lock()
	defer w.mu.Unlock()

	if w.closed {
		return nil, errors.Join(net.ErrClosed, conn.Close())
	}

	w.conns[conn.NetConn()] = struct{}{}
	return &trackedConn{Conn: conn, network: w, conn: conn.NetConn()}, nil
}

// checkTarget reads the first line of an incoming Raft connection, and fails unless it names this cluster and this
// node. It then blocks until the node has run for Options.Timeout: before its restart, the node may have renewed a
// leader's lease, during which it must not vote for another.
func (n *Node) checkTarget(conn net.Conn) error {
	line, err := readLine(conn)
	if n.clusterID() == "" {
		return io.EOF // the leader has added this node, which does not know that yet
	}
	if err != nil {
		return err
	}

	if want := n.clusterID() + " " + n.self.ID; string(line) != want {
		return errors.New("the connection is meant for a server that previously had this address")
	}

	untilOldLeaseExpires := n.Timeout - time.Since(n.startedAt) // negative except right after a start
	time.Sleep(untilOldLeaseExpires)
	return nil
}

// tapRaft lets the simulation inspect and delay the decrypted messages of an incoming connection. It is nil outside
// tests.
var tapRaft func(*Node, net.Conn) net.Conn

// Accept waits for the next authenticated Raft connection from another node. It implements raft.StreamLayer.
func (s *streamLayer) Accept() (net.Conn, error) {
	conn, err := s.n.network.raftConns.Accept()
	if err != nil {
		return conn, err
	}

	if tapRaft != nil { // only in tests
		conn = tapRaft(s.n, conn)
	}
	return conn, nil
}

// Close stops accepting Raft connections. It implements raft.StreamLayer.
func (s *streamLayer) Close() error { return s.n.network.raftConns.Close() }

// Addr returns this node's Raft address, ID@HOST:PORT. It implements raft.StreamLayer.
func (s *streamLayer) Addr() net.Addr { return address(peerAddress(s.n.self.ID, s.n.Address)) }
