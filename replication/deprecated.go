package replication

import (
	"context"
	"crypto/tls"
	"net"

	"qserver/storage/queue"
)

// This file keeps names that release ae20f92 exported.

// Dial connects to another server's HTTP port, over TLS if config is not nil.
//
// Deprecated: Use [Client], which also authenticates.
func Dial(ctx context.Context, address string, config *tls.Config) (net.Conn, error) {
	client := &Client{Address: address, TLS: config}
	return client.dialTLS(ctx)
}

// Own returns how many records only the other server has, and the last LSN that both share.
//
// Deprecated: Use [OwnRecords].
func Own(mine, theirs []queue.Epoch, lsn uint64) (own, common uint64) {
	return OwnRecords(mine, theirs, lsn)
}

// Parting is where two logs diverge.
//
// Deprecated: Use [Divergence].
type Parting struct {
	Apart  bool
	Known  bool
	Common uint64
}

// FindParting compares two logs up to an LSN.
//
// Deprecated: Use [FindDivergence].
func FindParting(mine, theirs AskSums, upTo uint64) (Parting, error) {
	divergence, err := FindDivergence(mine, theirs, upTo)
	return Parting{Apart: divergence.Diverged, Known: divergence.Known, Common: divergence.Common}, err
}
