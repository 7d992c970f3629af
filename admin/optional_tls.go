package admin

import (
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"qserver/admin/routes"
	"qserver/internal/hangup"
	"qserver/internal/tlswire"
)

// OfferTLS returns a listener whose clients may begin with a TLS handshake. A Server that has Accounts and serves this
// listener, or one that wraps it, refuses plaintext from other machines. isLocal reports whether a client's IP:port
// belongs to this machine.
func OfferTLS(listener net.Listener, config *tls.Config, isLocal func(peer string) bool) net.Listener {
	return &optionalTLSListener{Listener: listener, config: config, isLocal: isLocal}
}

type optionalTLSListener struct {
	net.Listener
	config  *tls.Config
	isLocal func(peer string) bool
}

// Accept returns the next connection without reading from it, so that no client delays another.
func (l *optionalTLSListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}

	isLocal := sync.OnceValue(func() bool { return l.isLocal(conn.RemoteAddr().String()) })
	return &optionalTLSConn{Conn: conn, config: l.config, isLocal: isLocal}, nil
}

// The first byte of a connection shows how it is encrypted. No valid HTTP request begins with either.
const (
	tlsHandshakeByte  = 0x16
	secretPrefaceByte = 0x00 // the listener of replication.Master.Encrypt, which wraps this one, decrypts the rest
)

// optionalTLSConn is a connection whose first Read finds out whether the client uses TLS.
type optionalTLSConn struct {
	net.Conn
	config  *tls.Config
	isLocal func() bool

	reader    io.Reader                // nil before the first Read
	secure    atomic.Pointer[tls.Conn] // nil unless the client has begun a TLS handshake
	plaintext atomic.Bool              // the client encrypts neither with TLS nor with the secret
}

func (c *optionalTLSConn) Read(buf []byte) (int, error) {
	if c.reader == nil {
		if err := c.detectTLS(); err != nil {
			return 0, err
		}
	}
	return c.reader.Read(buf)
}

// detectTLS sets c.reader according to the client's first byte.
func (c *optionalTLSConn) detectTLS() error {
	first := make([]byte, 1)
	if _, err := io.ReadFull(c.Conn, first); err != nil {
		return err
	}

	transport := &tlswire.Transport{Conn: c.Conn, Unread: first}
	if first[0] != tlsHandshakeByte {
		c.plaintext.Store(first[0] != secretPrefaceByte)
		c.reader = transport
		return nil
	}

	secure := tls.Server(transport, c.config)
	c.secure.Store(secure)
	c.reader = secure
	return nil
}

// writer returns the connection that carries the responses.
func (c *optionalTLSConn) writer() net.Conn {
	if secure := c.secure.Load(); secure != nil {
		return secure
	}
	return c.Conn
}

func (c *optionalTLSConn) Write(data []byte) (int, error) { return c.writer().Write(data) }

// CloseWrite lets package http send its last response before it closes a connection that has unread input.
func (c *optionalTLSConn) CloseWrite() error {
	if writer, ok := c.writer().(interface{ CloseWrite() error }); ok {
		return writer.CloseWrite()
	}
	return nil
}

// Close sends the closing alert of TLS, which some clients require, but does not wait for a client that reads nothing.
func (c *optionalTLSConn) Close() error {
	const alertTimeout = 50 * time.Millisecond
	giveUp := time.AfterFunc(alertTimeout, func() { c.Conn.Close() })
	defer giveUp.Stop()

	return c.writer().Close()
}

// NetConn returns the socket, for package hangup.
func (c *optionalTLSConn) NetConn() net.Conn { return c.Conn }

// optionalTLSOf returns the connection of OfferTLS that conn is or wraps, or nil.
func optionalTLSOf(conn net.Conn) *optionalTLSConn {
	for {
		switch current := conn.(type) {
		case *optionalTLSConn:
			return current
		case interface{ NetConn() net.Conn }:
			conn = current.NetConn()
		default:
			return nil
		}
	}
}

// checkEncryption handles the requests that arrive through OfferTLS. It sets their field TLS, which package http cannot,
// and refuses those that would expose passwords or messages to the network.
func (s *Server) checkEncryption(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		conn := optionalTLSOf(hangup.Conn(r.Context()))
		if conn == nil {
			next.ServeHTTP(w, r)
			return
		}

		if s.Accounts != nil && conn.plaintext.Load() && !conn.isLocal() && !isSafeInPlaintext(r) {
			// Commands and slaves, also those of 2.0, recognize the start of this text: see replication.NeedsTLS.
			w.Header().Set("Connection", "close")
			writeError(w, r, http.StatusBadRequest,
				"Client sent an HTTP request to an HTTPS server: other machines must use https://")
			return
		}

		if secure := conn.secure.Load(); secure != nil {
			r = r.WithContext(r.Context()) // a handler must not change the original
			r.TLS = new(secure.ConnectionState())
		}
		next.ServeHTTP(w, r)
	})
}

// isSafeInPlaintext reports whether a request is a health check, or the empty request by which a peer that has failed to
// encrypt with the secret learns the reason. Neither involves a password or a message.
func isSafeInPlaintext(r *http.Request) bool {
	route := routes.Find(r.Method, r.URL)
	if route.Handler == routes.Health || route.Handler == routes.Ready {
		return true
	}
	return route.Has(routes.SecretOnly) && r.ContentLength == 0 && r.Header.Get("Upgrade") == ""
}
