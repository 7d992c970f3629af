// Package hangup tells at once whether the peer of a connection has closed its side, even if input is still unread.
//
// [OnSocket] checks a descriptor. An HTTP server sets [WithConn] as its ConnContext, so that its handlers can call
// [OfRequest].
package hangup

import (
	"context"
	"net"
	"syscall"

	"qserver/internal/tlswire"
)

type connKey struct{}

// WithConn returns a context that holds conn.
func WithConn(ctx context.Context, conn net.Conn) context.Context {
	return context.WithValue(ctx, connKey{}, conn)
}

// Conn returns the connection that ctx holds, or nil.
func Conn(ctx context.Context) net.Conn {
	conn, _ := ctx.Value(connKey{}).(net.Conn)
	return conn
}

// OfRequest reports whether the sender of the HTTP request with this context is known to have hung up. Package http
// finds that out only in the background, and may not have ended the context yet.
func OfRequest(ctx context.Context) (hungUp bool) {
	conn := Conn(ctx)
	for {
		encrypted, ok := conn.(interface{ NetConn() net.Conn })
		if !ok {
			break
		}
		conn = encrypted.NetConn()
	}
	if transport, ok := conn.(*tlswire.Transport); ok {
		conn = transport.Conn
	}

	socket, ok := conn.(syscall.Conn)
	if !ok {
		return false
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return false
	}

	err = raw.Control(func(fd uintptr) { hungUp = OnSocket(fd) })
	return hungUp || err != nil // the error of a closed connection
}
