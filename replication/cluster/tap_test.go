package cluster

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"net"
	"sync"

	"github.com/hashicorp/go-msgpack/v2/codec"
)

// MessageKind is the type of a Raft request.
type MessageKind byte

// All but Heartbeat are the first byte of a request in Raft's network protocol.
const (
	AppendEntries MessageKind = iota
	RequestVote
	InstallSnapshot
	TimeoutNow
	RequestPreVote
	Heartbeat
	MessageKinds // their number
)

func (k MessageKind) String() string {
	return [...]string{"AppendEntries", "RequestVote", "InstallSnapshot", "TimeoutNow", "RequestPreVote", "Heartbeat"}[k]
}

// Message is a Raft request or response on its way between two addresses.
type Message struct {
	Kind     MessageKind
	Response bool
	From, To string
	Term     uint64
}

// Delay is what happens to a message. The zero value delivers it at once.
type Delay struct {
	Until <-chan struct{}
	Reset bool // the connection breaks: a response is lost, and a request arrives after its sender has given up
}

// rpcFields has the fields of Raft's requests and responses that the simulation needs.
type rpcFields struct {
	ID                 []byte // of the sender
	Term, PrevLogEntry uint64
	Entries            []struct{ Term uint64 }
	Size               int64 // of a snapshot
	Success, Granted   bool
}

var watchedNodes sync.Map // *Node to *watchedNode

func init() {
	tapRaft = func(n *Node, c net.Conn) net.Conn {
		w, ok := watchedNodes.Load(n)
		if !ok {
			return c
		}
		t := &tap{Conn: c, node: w.(*watchedNode), in: bufio.NewReader(c)}
		t.requests = codec.NewDecoder(io.TeeReader(t.in, &t.unread), &t.msgpack)
		return t
	}
}

// tap is an incoming Raft connection whose messages are checked, and may be delayed. One goroutine reads a request and writes its response.
type tap struct {
	net.Conn
	node     *watchedNode
	in       *bufio.Reader
	msgpack  codec.MsgpackHandle
	requests *codec.Decoder
	unread   bytes.Buffer // of the current request

	kind     MessageKind
	request  rpcFields
	promised uint64 // the highest term that the node had reached when the request arrived
}

func (t *tap) Read(b []byte) (int, error) {
	if t.unread.Len() == 0 {
		if t.kind == InstallSnapshot { // its data is the rest of the connection
			return t.in.Read(b)
		}
		if err := t.receive(); err != nil {
			return 0, err
		}
	}
	return t.unread.Read(b)
}

func (t *tap) receive() error {
	kind, err := t.in.ReadByte()
	if err != nil {
		return err
	}
	t.unread.WriteByte(kind)
	t.kind, t.request = MessageKind(kind), rpcFields{}
	if err := t.requests.Decode(&t.request); err != nil {
		return err
	}
	if t.kind == AppendEntries && t.request.PrevLogEntry == 0 && len(t.request.Entries) == 0 {
		t.kind = Heartbeat
	}
	if err := t.delay(Message{t.kind, false, t.RemoteAddr().String(), t.node.Address, t.request.Term}); err != nil {
		return err
	}
	t.promised = t.node.checkRequest(t.kind, t.request)
	return nil
}

func (t *tap) Write(b []byte) (int, error) {
	var failure string
	var response rpcFields
	d := codec.NewDecoderBytes(b, &t.msgpack)
	if err := errors.Join(d.Decode(&failure), d.Decode(&response)); err != nil {
		panic(err) // Raft's protocol has changed
	}
	t.node.checkResponse(t.kind, t.request, response, t.promised)
	if err := t.delay(Message{t.kind, true, t.node.Address, t.RemoteAddr().String(), response.Term}); err != nil {
		return 0, err
	}
	return t.Conn.Write(b)
}

func (t *tap) delay(m Message) error {
	d := t.node.hold(m)
	if d.Reset {
		if !m.Response {
			_, _ = io.CopyN(&t.unread, t.in, t.request.Size) // Raft notices if the snapshot is incomplete
		}
		t.Close()
	}
	if d.Until != nil {
		select {
		case <-d.Until:
		case <-t.node.network.closedAll:
			return net.ErrClosed
		}
	}
	return nil
}
