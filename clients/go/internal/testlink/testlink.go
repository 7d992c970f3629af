// Package testlink tells the client about the servers of qservertest, which it cannot import.
package testlink

import (
	"context"
	"sync"
	"sync/atomic"
)

// Active is set in a program that imports qservertest.
var Active atomic.Bool

// Server is what a client needs from a test server beyond the memcached protocol.
type Server struct {
	AwaitCallbacks func(context.Context) error // returns once every batch that can finish has enqueued its callback
	DrainLimit     *int
}

var servers sync.Map // by the path of the socket

// Add registers a server until remove is called.
func Add(socket string, server *Server) (remove func()) {
	servers.Store(socket, server)
	return func() { servers.Delete(socket) }
}

// Find returns the running test server that is the only one of hosts, or nil.
func Find(hosts []string) *Server {
	if len(hosts) != 1 {
		return nil
	}

	value, _ := servers.Load(hosts[0])
	server, _ := value.(*Server)
	return server
}
