package qserver

import (
	"cmp"
	"context"
	"errors"
	"net"
)

// addresses returns a host's endpoints for a new connection. If its lookup fails or is late, they are the remembered
// ones.
func (c *Client) addresses(ctx context.Context, host int) ([]endpoint, error) {
	if len(c.ranking.remembered(host)) > 0 {
		c.refresh(ctx, host)
	} else if err := c.lookUp(ctx, host); err != nil {
		return nil, err
	}
	return c.ranking.remembered(host), nil
}

// refresh is like lookUp, but ignores errors, and leaves a lookup to finish alone once it is quickDialTimeout old.
func (c *Client) refresh(ctx context.Context, host int) {
	if name, _, err := net.SplitHostPort(c.config.hosts[host]); err != nil || net.ParseIP(name) != nil {
		c.lookUp(ctx, host) // it needs no resolver
		return
	}

	wait, endWait := context.WithTimeout(context.Background(), c.config.quickTimeout)
	pending, joined := c.ranking.lookups.LoadOrStore(host, wait)
	go func() {
		defer endWait()
		if !joined {
			c.lookUp(context.WithoutCancel(ctx), host)
			c.ranking.lookups.Delete(host)
		}
	}()

	select {
	case <-pending.(context.Context).Done():
	case <-ctx.Done():
	}
}

// lookUp updates a host's remembered endpoints.
func (c *Client) lookUp(ctx context.Context, host int) error {
	endpoints, err := c.config.resolve(ctx, host)
	if err == nil {
		c.ranking.remember(host, endpoints)
	}
	return err
}

// resolve returns the addresses of c.hosts[host]. Without an error, there is at least one.
func (c *config) resolve(ctx context.Context, host int) ([]endpoint, error) {
	if isSocket(c.hosts[host]) {
		return []endpoint{{host: host, address: c.hosts[host]}}, nil
	}

	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()

	name, port, _ := net.SplitHostPort(c.hosts[host])
	ips, err := cmp.Or(c.resolver, net.DefaultResolver).LookupIPAddr(ctx, name)
	if err != nil {
		return nil, err
	}
	if len(ips) == 0 {
		return nil, errors.New("the name has no address")
	}

	var endpoints []endpoint
	for _, ip := range ips {
		address := net.JoinHostPort(ip.String(), port)
		endpoints = append(endpoints, endpoint{host: host, address: address})
	}
	return endpoints, nil
}
