package qserver

import (
	"context"
	"crypto/tls"
	"slices"
)

// Target is what a client's URL says about its servers. It is for programs that also call their HTTP API.
type Target struct {
	Hosts          []string // the memcached ports: host:port, or the path of a Unix socket
	User, Password string
	TLS            *tls.Config // nil without TLS
	Prefix         string      // of every queue name
}

// Target returns the servers, login and prefix of the client's URL. It fails if it cannot read a certificate file.
func (c *Client) Target() (target Target, err error) {
	target = Target{
		Hosts:    slices.Clone(c.config.hosts),
		User:     c.config.user,
		Password: c.config.password,
		Prefix:   c.config.prefix,
	}
	if c.config.secure {
		target.TLS, err = c.config.loadTLS()
	}
	return target, err
}

// HistoryID returns the ID that the servers of one cluster or pair share, or "" if the server reports none. An HTTP port
// belongs to the same servers if /api/v1/replication has that ID as its "history". HistoryID tries each host once.
func (c *Client) HistoryID(ctx context.Context) (id string, err error) {
	const oneRound = 0
	err = c.retryFor(ctx, oneRound, func(cn *conn) error {
		return cn.readStats(ctx, "stats", func(name, value string) {
			if name == "repl_history" {
				id = value
			}
		})
	})
	return id, err
}
