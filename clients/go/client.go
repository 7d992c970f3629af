// Package qserver is a client and worker for the qserver message queue. It needs only the standard library.
//
// A [Client] enqueues messages, and a [Worker] runs a handler for each. Delivery is at least once, so make handlers
// idempotent. Test errors with [errors.Is].
package qserver

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"strings"
	"sync"
	"time"
)

const (
	maxIdle  = 64 // connections in the pool
	minPause = 20 * time.Millisecond
	maxPause = 500 * time.Millisecond
)

// Client is a pool of connections to one server or cluster. It is safe for concurrent use.
//
// After a broken connection, a timeout or a temporary server error, a call continues on the next host. It gives up
// when its context ends, or once it has tried every host and the URL's retry period has elapsed.
type Client struct {
	config   *config
	greeting *request    // if set, sent on each new connection
	onOutage func(error) // if set, receives the first temporary error of each call

	mu     sync.Mutex // guards host, idle and closed
	host   int
	idle   []*conn
	closed bool
}

// NewClient returns a client that connects on first use. The URL has the form
//
//	qserver[s]://[user:password@]host[:port][,host[:port]…][?option=value&…]
//
// The options are the TLS files ca, cert and key, and timeout (default 10) and retry (default 15) in seconds.
// The option prefix precedes every queue name on the server; callers pass and receive names without it.
// An empty URL means $QSERVER_URL, or else 127.0.0.1:11211.
func NewClient(url string) (*Client, error) {
	config, err := parseURL(cmp.Or(url, os.Getenv("QSERVER_URL"), "127.0.0.1"))
	if err != nil {
		return nil, invalid("qserver URL: %v", err)
	}
	if _, err := config.loadTLS(); err != nil {
		return nil, err
	}
	return &Client{config: config}, nil
}

// String returns the client's hosts.
func (c *Client) String() string { return strings.Join(c.config.hosts, ",") }

// Close closes the connections, those in use when their calls return. It does not affect leases or workers.
func (c *Client) Close() error {
	c.mu.Lock()
	c.closed = true
	c.mu.Unlock()
	c.closeIdle()
	return nil
}

func (c *Client) closeIdle() {
	c.mu.Lock()
	idle := c.idle
	c.idle = nil
	c.mu.Unlock()
	for _, cn := range idle {
		cn.socket.Close()
	}
}

// retry calls use with one connection after another, until it succeeds or is refused.
func (c *Client) retry(ctx context.Context, use func(*conn) error) error {
	start, pause, hosts, untrusted := time.Now(), minPause, len(c.config.hosts), 0
	for attempt := 1; ctx.Err() == nil; attempt++ {
		host, err := c.try(ctx, use)
		if err == nil || errors.Is(err, ErrRefused) || errors.Is(err, ErrClosed) {
			return err
		}
		if !errors.Is(ctx.Err(), context.Canceled) { // deadlines shorter than the timeout must not pin the client to a hung host
			c.leave(host)
		}
		if untrusted++; !isCertificateError(err) {
			untrusted = 0
		}
		err = fmt.Errorf("%s: %w", c.config.hosts[host], err)
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case untrusted == hosts:
			return fmt.Errorf("%w: %w", ErrAuth, err)
		case attempt >= hosts && time.Since(start) >= c.config.retry:
			return fmt.Errorf("%w: %w", ErrUnavailable, err)
		case attempt == 1 && c.onOutage != nil:
			c.onOutage(err)
		}
		if attempt%hosts == 0 {
			if !sleep(ctx, pause/2+rand.N(pause/2)) {
				return fmt.Errorf("%w after %w", ctx.Err(), err)
			}
			pause = min(2*pause, maxPause)
		}
	}
	return ctx.Err()
}

// try calls use with an idle or new connection, which it keeps only after a success.
func (c *Client) try(ctx context.Context, use func(*conn) error) (host int, err error) {
	var cn *conn
	c.mu.Lock()
	host, closed := c.host, c.closed
	if n := len(c.idle); n > 0 && !closed {
		cn, c.idle = c.idle[n-1], c.idle[:n-1]
	}
	c.mu.Unlock()
	if closed {
		return host, ErrClosed
	}
	if cn == nil {
		if cn, err = c.connect(ctx, host); err != nil {
			return host, err
		}
	}
	if err = use(cn); err != nil || !c.keep(cn) {
		cn.socket.Close()
	}
	return cn.host, err
}

func (c *Client) connect(ctx context.Context, host int) (*conn, error) {
	cn, err := c.config.dial(ctx, host)
	if err != nil {
		return nil, err
	}
	err = cn.handshake(ctx, c.config.user, c.config.password)
	if err == nil && c.greeting != nil {
		_, err = cn.ask(ctx, *c.greeting)
	}
	if err != nil {
		cn.socket.Close()
		return nil, err
	}
	return cn, nil
}

// keep adds a connection to the pool, and reports whether it did.
func (c *Client) keep(cn *conn) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if cn.broken || c.closed || cn.host != c.host || len(c.idle) == maxIdle {
		return false
	}
	c.idle = append(c.idle, cn)
	return true
}

// leave moves on from a failed host, unless another call has already done so.
func (c *Client) leave(host int) {
	c.mu.Lock()
	current := c.host == host
	if current {
		c.host = (host + 1) % len(c.config.hosts)
	}
	c.mu.Unlock()
	if current {
		c.closeIdle()
	}
}

// ask runs a request that is safe to repeat. uncertain reports that a failed attempt may have taken effect.
func (c *Client) ask(ctx context.Context, req request) (r response, uncertain bool, err error) {
	err = c.retry(ctx, func(cn *conn) (err error) {
		r, err = cn.ask(ctx, req)
		uncertain = uncertain || err != nil && !errors.Is(err, ErrRefused)
		return err
	})
	return r, uncertain, err
}

// isCertificateError reports whether either side rejected the other's certificate. crypto/tls has no type for received alerts.
func isCertificateError(err error) bool {
	if op, ok := errors.AsType[*net.OpError](err); ok && op.Op == "remote error" {
		return strings.Contains(op.Err.Error(), "certificate")
	}
	_, ok := errors.AsType[*tls.CertificateVerificationError](err)
	return ok
}

// sleep returns false if ctx ends first.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}
