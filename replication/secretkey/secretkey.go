// Package secretkey derives keys from the secret that servers share, and with them the TLS that encrypts what the
// servers send to each other. Both sides of a connection present a certificate for the same key, so each proves that it
// knows the secret, and no CA is needed.
//
// Start reading at [New] and [Key.Config].
package secretkey

import (
	"context"
	"crypto/ed25519"
	"crypto/hkdf"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"math/big"
	"net"
	"runtime/debug"
	"strings"
	"sync"
	"time"

	"golang.org/x/crypto/scrypt"

	"qserver/internal/textfile"
)

// Key holds the credentials that are derived from a secret. It is safe for concurrent use.
type Key struct {
	mac       []byte // the HMAC key; see Sign
	tls       *tls.Config
	publicKey ed25519.PublicKey
	sessions  tls.ClientSessionCache // for ResumingHandshake, by address
}

// keys maps a secret to the function that returns its key. A process has at most two secrets.
var keys sync.Map

// New returns the key for a secret, ignoring any byte order mark. Only the first call for each secret is slow.
func New(secret []byte) (*Key, error) {
	derive := sync.OnceValues(func() (*Key, error) { return deriveKey(textfile.Secret(secret)) })
	cached, _ := keys.LoadOrStore(string(secret), derive)
	return cached.(func() (*Key, error))()
}

// ScryptCost must be the same on all servers. Only tests change it.
var ScryptCost = 1 << 15

// deriveKey derives the HMAC key and a self-signed TLS certificate. The same secret gives the same keys on every node.
func deriveKey(secret []byte) (*Key, error) {
	if len(secret) == 0 {
		return nil, errors.New("the cluster needs a secret")
	}

	private, mac, err := stretchSecret(secret)
	if err != nil {
		return nil, err
	}
	derived := &Key{mac: mac, publicKey: private.Public().(ed25519.PublicKey), sessions: tls.NewLRUClientSessionCache(0)}

	certificate, err := selfSignCertificate(private)
	if err != nil {
		return nil, err
	}

	tickets := new(tls.Config) // holds the session ticket keys, which each connection's clone would otherwise regenerate
	derived.tls = &tls.Config{
		Certificates:                []tls.Certificate{{Certificate: [][]byte{certificate}, PrivateKey: private}},
		MinVersion:                  tls.VersionTLS13,
		ClientAuth:                  tls.RequireAnyClientCert,
		InsecureSkipVerify:          true, // VerifyConnection checks the key instead of a name
		VerifyConnection:            derived.verify,
		WrapSession:                 tickets.EncryptTicket,
		UnwrapSession:               tickets.DecryptTicket,
		DynamicRecordSizingDisabled: true,

		// The default agrees on the first of these too, but its dialer also computes a costly P-384 key.
		CurvePreferences: []tls.CurveID{tls.X25519MLKEM768, tls.X25519},
	}
	return derived, nil
}

// stretchSecret computes the private TLS key and the HMAC key for a secret.
func stretchSecret(secret []byte) (private ed25519.PrivateKey, mac []byte, err error) {
	// scrypt is slow on purpose, because anyone who can connect could try to guess the secret.
	const (
		blockSize   = 8
		parallelism = 1
		macKeySize  = 32
	)
	salt := []byte("qserver cluster")

	keyMaterial, err := scrypt.Key(secret, salt, ScryptCost, blockSize, parallelism, ed25519.SeedSize+macKeySize)
	if err != nil {
		return nil, nil, err
	}

	debug.FreeOSMemory() // an idle server would keep scrypt's 32 MiB for minutes

	private = ed25519.NewKeyFromSeed(keyMaterial[:ed25519.SeedSize])
	mac = keyMaterial[ed25519.SeedSize:]
	return private, mac, nil
}

// selfSignCertificate returns a DER certificate for a key, valid for centuries.
func selfSignCertificate(private ed25519.PrivateKey) ([]byte, error) {
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1),
		Subject:      pkix.Name{CommonName: "qserver cluster"},
		NotBefore:    time.Unix(0, 0),
		NotAfter:     time.Unix(1<<34, 0),
	}
	return x509.CreateCertificate(rand.Reader, template, template, private.Public(), private)
}

// ErrMismatch means that the other node has a different secret.
var ErrMismatch = errors.New("the other server has a different secret: use the same -cluster-secret-file on all nodes")

// verify accepts a TLS peer only if its certificate has the secret's public key.
func (k *Key) verify(state tls.ConnectionState) error {
	if len(state.PeerCertificates) == 0 || !k.publicKey.Equal(state.PeerCertificates[0].PublicKey) {
		return ErrMismatch
	}
	return nil
}

// Config returns a TLS configuration for either side. A dialer passes its one protocol, and a listener all that it
// accepts.
//
// The dialer sends a nonce and its HMAC as the server name (SNI). The listener checks that first, so that strangers
// cannot make it compute a handshake.
func (k *Key) Config(protocols ...string) *tls.Config {
	config := k.tls.Clone()
	config.NextProtos = protocols
	nonce := strings.ToLower(rand.Text())
	config.ServerName = k.signedNonce(nonce)

	config.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		if !k.hasSigned(hello.ServerName) {
			return nil, ErrMismatch
		}
		return nil, nil // continue with config
	}

	return config
}

// hasSigned reports whether serverName consists of a nonce and its HMAC under k.
func (k *Key) hasSigned(serverName string) bool {
	if len(serverName) != signedNonceLen {
		return false
	}

	nonce := serverName[:signedNonceLen/2]
	expected := k.signedNonce(nonce)
	return hmac.Equal([]byte(serverName), []byte(expected))
}

// ClientHandshake runs the TLS handshake as the client. It closes conn on failure.
func (k *Key) ClientHandshake(ctx context.Context, conn net.Conn, address, protocol string) (*tls.Conn, error) {
	return handshake(ctx, conn, address, k.Config(protocol))
}

// ResumingHandshake is like ClientHandshake, but saves the signatures by resuming an earlier session with address, if
// that server agrees. The connection still gets keys of its own. The caller must read from it, to receive the next ticket.
func (k *Key) ResumingHandshake(ctx context.Context, conn net.Conn, address, protocol string) (*tls.Conn, error) {
	config := k.Config(protocol)
	config.ClientSessionCache = sessionOf{address, k.sessions}
	return handshake(ctx, conn, address, config)
}

// sessionOf caches a session by its server's address. Package tls would use the server name, which is a nonce.
type sessionOf struct {
	address string
	cache   tls.ClientSessionCache
}

func (s sessionOf) Get(string) (*tls.ClientSessionState, bool)    { return s.cache.Get(s.address) }
func (s sessionOf) Put(_ string, session *tls.ClientSessionState) { s.cache.Put(s.address, session) }

func handshake(ctx context.Context, conn net.Conn, address string, config *tls.Config) (*tls.Conn, error) {
	tlsConn := tls.Client(conn, config)
	if err := tlsConn.HandshakeContext(ctx); err != nil {
		if opErr, ok := errors.AsType[*net.OpError](err); ok && opErr.Op == "remote error" {
			err = ErrMismatch // the only reason for which the other side refuses
		}
		return nil, errors.Join(fmt.Errorf("%s: %w", address, err), conn.Close())
	}

	return tlsConn, nil
}

// signedNonceLen is the length of a nonce followed by its truncated HMAC. The dialer sends that as the server name
// in its first TLS message, so that a stranger cannot make a node compute a handshake. An eavesdropper can replay
// it, but gains only that computation.
const signedNonceLen = 52

// signedNonce returns nonce followed by the first hex digits of its HMAC. A dialing node sends that as the TLS server
// name, to prove that it knows the secret.
func (k *Key) signedNonce(nonce string) string {
	signature := k.Sign("pass", []byte(nonce))
	hexSignature := hex.EncodeToString(signature)
	return nonce + hexSignature[:signedNonceLen/2]
}

// Sign returns an HMAC of data, which proves knowledge of the secret. The HMAC also covers purpose, so that a proof
// cannot be reused for another one.
func (k *Key) Sign(purpose string, data ...[]byte) []byte {
	mac := hmac.New(sha256.New, k.mac)
	io.WriteString(mac, purpose+"\n")
	for _, chunk := range data {
		mac.Write(chunk)
	}
	return mac.Sum(nil)
}

// Subkey returns a key of 32 bytes for another purpose.
func (k *Key) Subkey(purpose string) []byte {
	// hkdf.Key fails only for lengths other than the ones used here.
	subkey, _ := hkdf.Key(sha256.New, k.mac, nil, purpose, sha256.Size)
	return subkey
}
