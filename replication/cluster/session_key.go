package cluster

import (
	"crypto/hkdf"
	"crypto/sha256"
)

// SessionKey returns the key that signs dashboard logins. All nodes derive the same one from the cluster's secret.
func (n *Node) SessionKey() []byte {
	// hkdf.Key fails only for lengths other than the ones used here.
	key, _ := hkdf.Key(sha256.New, n.key.mac, nil, "qserver dashboard sessions", sha256.Size)
	return key
}
