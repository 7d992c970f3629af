package replication

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"

	"qserver/internal/httpjson"
	"qserver/internal/tlswire"
	"qserver/replication/secretkey"
)

// Whoever authenticates with the secret encrypts. Unless the HTTP port has a certificate, the client sends tlsPreface
// and begins the TLS of package secretkey, inside which it speaks HTTP as usual. Client.dial is the only way to connect.
//
// 1.9 responds to the preface with an error, but so could a relay that wants to read along. The client therefore
// connects again, and first sends only an empty request, whose digest proof covers linkFallback. 1.9 ignores that mark,
// and proves that it knows the secret. Later releases refuse it. A relay can neither remove the mark nor forge the
// server's proof.
const (
	tlsPreface  = "\x00TLS\r\n"  // neither HTTP nor TLS begins with this byte; 1.9 responds at the end of the line
	tlsProtocol = "qserver-http" // the cluster port has the same key, but refuses this protocol
)

var errDowngrade = errors.New("the TLS handshake failed although both sides support it and have the same secret:" +
	" anything between them must pass TCP through unchanged")

// link says how a client's connection is protected. It is the end of the client's nonce. The digest joins its fields
// with colons, so a relay could move the start of that nonce into another field, but not its end.
type link string

const (
	linkPlain     link = ""          // the client has no secret to encrypt with, or runs 1.9
	linkEncrypted link = ".tls"      // at least as far as a proxy that has a certificate
	linkFallback  link = ".fallback" // the client has tried to encrypt, and failed
)

// dial connects to the server. With a secret, the connection is encrypted, or its server has proven that it runs 1.9.
func (c *Client) dial(ctx context.Context) (*clientConn, error) {
	conn, err := c.dialTLS(ctx)
	if err != nil {
		return nil, err
	}
	if c.TLS != nil {
		return newClientConn(conn, linkEncrypted), nil
	}

	usesSecret := len(c.Secret) > 0 && c.Login == "" && c.Prefix == ""
	if !usesSecret {
		return newClientConn(conn, linkPlain), nil
	}

	encrypted, err := c.startTLS(ctx, conn)
	if err == nil {
		return newClientConn(encrypted, linkEncrypted), nil
	}

	conn.Close()
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	return c.dialOldServer(ctx)
}

// startTLS encrypts conn with the secret.
func (c *Client) startTLS(ctx context.Context, conn net.Conn) (net.Conn, error) {
	key, err := secretkey.New(c.Secret)
	if err != nil {
		return nil, err
	}
	if _, err := io.WriteString(conn, tlsPreface); err != nil {
		return nil, err
	}

	tlsConn, err := key.ClientHandshake(ctx, conn, c.Address, tlsProtocol)
	if err != nil {
		return nil, err
	}
	return alertlessConn{tlsConn}, nil
}

// alertlessConn is a TLS connection that closes without an alert, which could wait for the peer.
type alertlessConn struct{ *tls.Conn }

func (c alertlessConn) Close() error { return c.NetConn().Close() }

// unprovenError means that a server has accepted a connection, but has not proven that it knows the secret.
type unprovenError struct {
	error
	isLocal bool // the server is on this machine
}

func (e unprovenError) Unwrap() error { return e.error }

// dialOldServer returns a plain connection to a server that has proven on it that it knows the secret and cannot
// encrypt.
func (c *Client) dialOldServer(ctx context.Context) (*clientConn, error) {
	conn, err := c.dialFallback(ctx)
	if err != nil {
		return nil, err
	}

	stop := context.AfterFunc(ctx, func() { conn.Close() })
	defer stop()

	if err := c.obtainProof(conn); err != nil {
		conn.Close()
		return nil, unprovenError{err, onThisMachine(conn.RemoteAddr().String(), net.InterfaceAddrs)}
	}
	return conn, nil
}

// dialFallback returns a plain connection, on which only 1.9 accepts the secret.
func (c *Client) dialFallback(ctx context.Context) (*clientConn, error) {
	conn, err := c.dialTLS(ctx)
	if err != nil {
		return nil, err
	}
	return newClientConn(conn, linkFallback), nil
}

// obtainProof makes the server prove that it knows the secret. Path always requires that, and does nothing without an
// Upgrade header.
func (c *Client) obtainProof(conn *clientConn) error {
	response, err := c.roundTrip(conn, http.MethodPost, Path, c.requestHeader(""), nil)
	if err != nil {
		return err
	}

	var text []byte
	if response.StatusCode != http.StatusSwitchingProtocols {
		if text, err = io.ReadAll(io.LimitReader(response.Body, maxMessage)); err != nil {
			return err
		}
	}

	switch {
	case conn.serverVerified:
		return nil
	case NeedsTLS(response.StatusCode, text):
		return ErrNeedsTLS
	case response.StatusCode == http.StatusServiceUnavailable:
		return fmt.Errorf("the server at %s is not ready", c.Address)
	}
	return fmt.Errorf("the service at %s did not request authentication, so it is not the expected server: %s",
		c.Address, response.Status)
}

// dialFor is like dial, but applies c.SecretOptional to a request with the given body.
func (c *Client) dialFor(ctx context.Context, body []byte) (*clientConn, error) {
	conn, err := c.dial(ctx)

	unproven, isUnproven := errors.AsType[unprovenError](err)
	revealsNothing := len(body) == 0 || unproven.isLocal
	if isUnproven && c.SecretOptional && revealsNothing && !errors.Is(err, errDowngrade) {
		return c.dialFallback(ctx)
	}
	return conn, err
}

// Encrypt returns a listener whose clients may encrypt with m.Secret, or listener itself if there is none. A server
// that uses Authorize needs it, unless it has a certificate. On failure, it closes listener.
func (m *Master) Encrypt(listener net.Listener) (net.Listener, error) {
	if len(m.Secret) == 0 {
		return listener, nil
	}

	key, err := secretkey.New(m.Secret)
	if err != nil {
		return nil, errors.Join(err, listener.Close())
	}
	return &portListener{Listener: listener, key: key}, nil
}

type portListener struct {
	net.Listener
	key *secretkey.Key
}

// Accept returns the next connection without reading from it, so that no client delays another.
func (l *portListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &portConn{Conn: conn, key: l.key}, nil
}

// portConn is a connection to the HTTP port. Its first Read, which must not overlap another Read or a Write, finds out
// whether the client encrypts.
type portConn struct {
	net.Conn
	key     *secretkey.Key
	stream  io.ReadWriter // carries HTTP; nil before the first Read
	oldPeer atomic.Bool   // the client has authenticated with the secret, but cannot encrypt
}

func (c *portConn) Read(p []byte) (int, error) {
	if c.stream == nil {
		if err := c.chooseStream(); err != nil {
			return 0, err
		}
	}
	return c.stream.Read(p)
}

// chooseStream sets c.stream according to the client's first byte.
func (c *portConn) chooseStream() error {
	start := make([]byte, len(tlsPreface))
	if _, err := io.ReadFull(c.Conn, start[:1]); err != nil {
		return err
	}
	if start[0] != tlsPreface[0] {
		c.stream = &tlswire.Transport{Conn: c.Conn, Unread: start[:1]}
		return nil
	}

	if _, err := io.ReadFull(c.Conn, start[1:]); err != nil {
		return err
	}
	c.stream = tls.Server(c.Conn, c.key.Config(tlsProtocol))
	return nil
}

func (c *portConn) Write(p []byte) (int, error) {
	if c.stream == nil {
		return c.Conn.Write(p)
	}
	return c.stream.Write(p)
}

// CloseWrite lets package http send its last response before it closes a connection that has unread input.
func (c *portConn) CloseWrite() error {
	if socket, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return socket.CloseWrite()
	}
	return nil
}

// NetConn returns the socket, for package hangup.
func (c *portConn) NetConn() net.Conn { return c.Conn }

// admitLink checks the link in the nonce of a client that has proven password. If the result is false, it has already
// responded, without the server's proof.
func (m *Master) admitLink(w http.ResponseWriter, r *http.Request, clientNonce, password string) bool {
	if strings.HasSuffix(clientNonce, string(linkFallback)) {
		httpjson.WriteError(w, http.StatusForbidden, errDowngrade.Error())
		return false
	}

	if conn, ok := r.Context().Value(connKey{}).(*portConn); ok {
		conn.oldPeer.Store(password != m.Token && !strings.HasSuffix(clientNonce, string(linkEncrypted)))
	}
	return true
}

// PlainSlaves returns the sids of the connected slaves that know the secret but do not encrypt, sorted.
func (m *Master) PlainSlaves() (names []string) {
	m.mu.Lock()
	defer m.mu.Unlock()

	for name, slave := range m.slaves {
		if conn, ok := slave.conn.Conn.(*portConn); ok && conn.oldPeer.Load() {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// PlainMaster returns the address of the connected master if it knows the secret but does not encrypt, or else "".
func (s *Slave) PlainMaster() string {
	s.mu.Lock()
	defer s.mu.Unlock()

	connected := s.status.State == StateFollowing || s.status.State == StateSnapshot
	if connected && s.unencrypted {
		return s.status.Address
	}
	return ""
}
