package cluster

import (
	"context"
	"crypto/ed25519"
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
	"strings"
	"time"

	"golang.org/x/crypto/scrypt"

	"qserver/internal/textfile"
)

// key holds the credentials that are derived from the cluster's secret.
type key struct {
	mac       []byte // the HMAC key; see sign
	tls       *tls.Config
	publicKey ed25519.PublicKey

	verbatim *key // of a secret with its byte order mark (see textfile.SecretForms); nil: it has none
}

// newKey derives the key for a secret, ignoring any byte order mark. Older releases include that mark, so a secret that
// has one also gets a second key, k.verbatim, for rolling upgrades.
func newKey(secret []byte) (k key, err error) {
	forms := textfile.SecretForms(secret)
	withoutMark := forms[0]
	k, err = deriveKey(withoutMark)
	if err != nil || len(forms) == 1 {
		return k, err
	}

	withMark := forms[1]
	verbatim, err := deriveKey(withMark)
	k.verbatim = &verbatim
	return k, err
}

// withEitherKey calls try with k and, if that fails, with its verbatim form.
func withEitherKey[T any](k *key, try func(*key) (T, error)) (T, error) {
	result, err := try(k)
	if err != nil && k.verbatim != nil {
		return try(k.verbatim)
	}
	return result, err
}

// scryptCost must be the same on all nodes. Only tests change it.
var scryptCost = 1 << 15

// deriveKey derives the HMAC key and a self-signed TLS certificate. The same secret gives the same keys on every node.
func deriveKey(secret []byte) (k key, err error) {
	if len(secret) == 0 {
		return k, errors.New("the cluster needs a secret")
	}

	private, mac, err := stretchSecret(secret)
	if err != nil {
		return k, err
	}
	k.mac = mac
	k.publicKey = private.Public().(ed25519.PublicKey)

	der, err := selfSignCertificate(private)
	if err != nil {
		return k, err
	}

	k.tls = &tls.Config{
		Certificates:                []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: private}},
		MinVersion:                  tls.VersionTLS13,
		ClientAuth:                  tls.RequireAnyClientCert,
		InsecureSkipVerify:          true, // VerifyConnection checks the key instead of a name
		VerifyConnection:            k.verify,
		SessionTicketsDisabled:      true,
		DynamicRecordSizingDisabled: true,
	}
	return k, nil
}

// stretchSecret computes the private TLS key and the HMAC key for a secret.
func stretchSecret(secret []byte) (private ed25519.PrivateKey, mac []byte, err error) {
	// scrypt is slow on purpose, because anyone who can connect could try to guess the secret.
	const blockSize, parallelism, macKeySize = 8, 1, 32
	salt := []byte("qserver cluster")
	keyMaterial, err := scrypt.Key(secret, salt, scryptCost, blockSize, parallelism, ed25519.SeedSize+macKeySize)
	if err != nil {
		return nil, nil, err
	}
	private = ed25519.NewKeyFromSeed(keyMaterial[:ed25519.SeedSize])
	return private, keyMaterial[ed25519.SeedSize:], nil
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

// errSecret means that the other node has a different secret.
var errSecret = errors.New("the other server has a different secret: use the same -cluster-secret-file on all nodes")

// verify accepts a TLS peer only if its certificate has the cluster's public key.
func (k *key) verify(s tls.ConnectionState) error {
	if len(s.PeerCertificates) == 0 || !k.publicKey.Equal(s.PeerCertificates[0].PublicKey) {
		return errSecret
	}
	return nil
}

// config returns a TLS configuration for either side. A dialer passes its one protocol, and a listener all that it
// accepts.
//
// The dialer sends a nonce and its HMAC as the server name (SNI). The listener checks that first, so that strangers
// cannot make it compute a handshake.
func (k *key) config(protocols ...string) *tls.Config {
	c := k.tls.Clone()
	c.NextProtos = protocols
	c.ServerName = k.signedNonce(strings.ToLower(rand.Text()))

	// A listener continues with the configuration of the key that the dialer has used.
	c.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		if k.hasSigned(hello.ServerName) {
			return k.config(protocols...), nil
		}
		if k.verbatim != nil && k.verbatim.hasSigned(hello.ServerName) { // the secret with its byte order mark
			return k.verbatim.config(protocols...), nil
		}
		return nil, errSecret
	}
	return c
}

// hasSigned reports whether serverName consists of a nonce and its HMAC under k.
func (k *key) hasSigned(serverName string) bool {
	if len(serverName) != signedNonceLen {
		return false
	}
	nonce := serverName[:signedNonceLen/2]
	return hmac.Equal([]byte(serverName), []byte(k.signedNonce(nonce)))
}

// clientHandshake runs the TLS handshake as the client. It closes c on failure.
func (k *key) clientHandshake(ctx context.Context, c net.Conn, address, protocol string) (*tls.Conn, error) {
	t := tls.Client(c, k.config(protocol))
	if err := t.HandshakeContext(ctx); err != nil {
		if e, ok := errors.AsType[*net.OpError](err); ok && e.Op == "remote error" {
			err = errSecret // the only reason for which the other side refuses
		}
		return nil, errors.Join(fmt.Errorf("%s: %w", address, err), c.Close())
	}
	return t, nil
}

// signedNonceLen is the length of a nonce followed by its truncated HMAC. The dialer sends that as the server name
// in its first TLS message, so that a stranger cannot make a node compute a handshake. An eavesdropper can replay
// it, but gains only that computation.
const signedNonceLen = 52

func (k *key) signedNonce(nonce string) string {
	return nonce + hex.EncodeToString(k.sign("pass", []byte(nonce)))[:signedNonceLen/2]
}

// sign returns an HMAC of the given data, which proves knowledge of the secret. The label `what` names its purpose, so
// that a proof cannot be reused for another one.
func (k *key) sign(what string, of ...[]byte) []byte {
	h := hmac.New(sha256.New, k.mac)
	io.WriteString(h, what+"\n")
	for _, b := range of {
		h.Write(b)
	}
	return h.Sum(nil)
}
