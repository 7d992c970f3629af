// Package client implements the protocols that the load generator speaks. Start reading at [Protocol], the pipelined
// interface to every server. [Dial] returns a [Conn], which adds single round trips.
//
// Client and server share the machine, so the client's CPU time is lost to the server. To avoid allocations, requests
// are encoded by hand into a reused buffer, and replies are parsed in place. A client knows only the replies that the
// benchmarks expect; any other is an error. The exception is RabbitMQ, which uses its official library.
package client

import (
	"context"
	"fmt"
	"io"
	"maps"
	"net"
	"slices"
	"time"
)

// A Protocol writes requests and reads their replies, in the order of the requests.
//
// A key names a queue (a tube, a list, a stream) or, for a cache, a message.
type Protocol interface {
	// AppendSet buffers a request that stores a message.
	AppendSet(key []byte, flags uint32, body []byte)
	// AppendGet buffers a request for a message. The server may wait for one; 0 means that it doesn't.
	AppendGet(key []byte, wait time.Duration)
	// AppendDelete buffers a request that acks the oldest message that this connection holds.
	AppendDelete(key []byte)
	// Pending returns how many bytes Flush would send.
	Pending() int
	// Flush sends the buffered requests.
	Flush() error

	// ReadStored reads the reply to a set, and returns an error unless the message was stored.
	ReadStored() error
	// ReadValue returns a message, nil if there was none. The body is valid until the next read.
	ReadValue() (body []byte, flags uint32, err error)
	// ReadDeleted returns false if there was nothing to delete.
	ReadDeleted() (bool, error)

	// Count asks how many messages the server has, of all keys.
	Count() (int64, error)
	Close() error
}

// Conn is a connection to a server. Only one goroutine may send requests at a time.
type Conn struct{ Protocol }

// Set stores a message and waits for the reply.
func (c Conn) Set(key []byte, flags uint32, body []byte) error {
	c.AppendSet(key, flags, body)
	if err := c.Flush(); err != nil {
		return err
	}
	return c.ReadStored()
}

// Get requests the next message of key and waits for the reply. body is nil if there is none.
func (c Conn) Get(key []byte, wait time.Duration) (body []byte, flags uint32, err error) {
	c.AppendGet(key, wait)
	if err := c.Flush(); err != nil {
		return nil, 0, err
	}
	return c.ReadValue()
}

// Delete acks the oldest message that this connection holds. It returns false if there is none.
func (c Conn) Delete(key []byte) (bool, error) {
	c.AppendDelete(key)
	if err := c.Flush(); err != nil {
		return false, err
	}
	return c.ReadDeleted()
}

// protocols maps each protocol's name to the constructor of its client.
var protocols = map[string]func(s stream) Protocol{
	"queue":      func(s stream) Protocol { return &Memcache{stream: s} },
	"memcached":  func(s stream) Protocol { return &Memcache{stream: s} },
	"tycoon":     func(s stream) Protocol { return &Memcache{stream: s, plain: true} },
	"kestrel":    func(s stream) Protocol { return &Memcache{stream: s, kestrel: true} },
	"beanstalkd": func(s stream) Protocol { return &beanstalk{stream: s} },
	"redis":      func(s stream) Protocol { return &redis{stream: s} },
	"valkey":     func(s stream) Protocol { return &redis{stream: s} },
	"jetstream":  func(s stream) Protocol { return newJetStream(s) },
}

// Protocols returns the names that Dial takes.
func Protocols() []string { return slices.Sorted(maps.Keys(protocols)) }

// New returns a client on an open connection. It panics unless protocol is one of [Protocols].
func New(protocol string, conn io.ReadWriteCloser) Conn {
	newClient := protocols[protocol]
	return Conn{Protocol: newClient(newStream(conn))}
}

// Dial connects to a TCP address. When ctx ends the connection is closed, and every call on it fails.
func Dial(ctx context.Context, protocol, address string) (Conn, error) {
	return dial(ctx, &net.Dialer{}, protocol, address)
}

type dialer interface {
	DialContext(ctx context.Context, network, address string) (net.Conn, error)
}

// dial connects to address and returns a client for the named protocol. The connection is closed when ctx ends.
func dial(ctx context.Context, netDialer dialer, protocol, address string) (Conn, error) {
	newClient := protocols[protocol]
	if newClient == nil {
		return Conn{}, fmt.Errorf("no protocol %q", protocol)
	}

	conn, err := netDialer.DialContext(ctx, "tcp", address)
	if err != nil {
		return Conn{}, err
	}

	buffered := newStream(conn)
	buffered.stop = context.AfterFunc(ctx, func() { conn.Close() })
	return Conn{Protocol: newClient(buffered)}, nil
}
