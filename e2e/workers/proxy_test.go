//go:build e2e

package workers

import (
	"context"
	"io"
	"net"
	"sync"
	"sync/atomic"

	"qserver/e2e/support/harness"
)

// faultProxy is a TCP proxy that injects network faults.
type faultProxy struct {
	address  string
	accepted atomic.Int64
	target   atomic.Value // string
	clients  sync.Map     // from *net.TCPConn to the function that stalls it
}

// proxyFilter sees each chunk before it is forwarded. It may block, or return false to break the connection instead.
type proxyFilter func(response bool, chunk []byte) bool

// proxyEditor returns what to forward instead of a chunk. It is called concurrently for the two directions.
type proxyEditor func(response bool, chunk []byte) []byte

func unedited() proxyEditor { return func(_ bool, chunk []byte) []byte { return chunk } }

// editingProxy starts a proxy for the trial's server, with a new editor for each connection.
func (c *trial) editingProxy(newEditor func() proxyEditor) *faultProxy {
	c.Helper()
	l, err := net.Listen("tcp", harness.AnyPort)
	c.must(err)
	return c.startProxy(l, nil, newEditor)
}

// proxy starts a proxy for the trial's server. The filter may be nil.
func (c *trial) proxy(filter proxyFilter) *faultProxy {
	c.Helper()
	l, err := net.Listen("tcp", harness.AnyPort)
	c.must(err)
	return c.proxyOn(l, filter)
}

func (c *trial) proxyOn(l net.Listener, filter proxyFilter) *faultProxy {
	return c.startProxy(l, filter, unedited)
}

func (c *trial) startProxy(l net.Listener, filter proxyFilter, newEditor func() proxyEditor) *faultProxy {
	p := &faultProxy{address: l.Addr().String()}
	p.target.Store(c.server.Addr)
	c.Cleanup(func() { l.Close() })
	go func() {
		for client, err := l.Accept(); err == nil; client, err = l.Accept() {
			p.accepted.Add(1)
			go p.relay(client, filter, newEditor())
		}
	}()
	return p
}

func (p *faultProxy) relay(client net.Conn, filter proxyFilter, edit proxyEditor) {
	stalled, stall := context.WithCancel(context.Background())
	defer stall()
	p.clients.Store(client, stall)
	defer p.clients.Delete(client)
	defer client.Close()
	server, err := net.Dial("tcp", p.target.Load().(string))
	if err != nil {
		return
	}
	context.AfterFunc(stalled, func() { server.Close() })
	forward := func(from, to net.Conn) {
		defer server.Close()
		for b := make([]byte, 64<<10); ; {
			n, err := from.Read(b)
			if err != nil || filter != nil && !filter(from == server, b[:n]) {
				return
			}
			to.Write(edit(from == server, b[:n])) // after an error, the read in the other direction fails too
		}
	}
	go forward(client, server)
	forward(server, client)
	if stalled.Err() != nil {
		io.Copy(io.Discard, client)
	}
}

// redirect resets the open connections, and sends new ones to target.
func (p *faultProxy) redirect(target string) {
	p.target.Store(target)
	for client := range p.clients.Range {
		client.(*net.TCPConn).SetLinger(0)
		client.(*net.TCPConn).Close()
	}
}

// stall silences the open connections, as a firewall does that has forgotten them. New ones work.
func (p *faultProxy) stall() {
	for _, stall := range p.clients.Range {
		stall.(context.CancelFunc)()
	}
}
