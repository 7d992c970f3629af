package qserver

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"
)

// searchTimeout limits a search's lookup of one name, and its login and request on one connection.
const searchTimeout = 2 * time.Second

// leaderSearch asks the addresses of a URL for their roles. It never dials the leader's address as a server reports
// it, which may be unreachable from here, or missing from the certificate.
type leaderSearch struct {
	hostCount int
	resolve   func(ctx context.Context, host int) ([]endpoint, error)
	askRole   func(ctx context.Context, server endpoint) (string, error)
}

// run asks one address after another, starting with inUse, and skips those that fail. It resolves a host only when it
// reaches it, because the lookup of a dead node's name can be slow. If it finds no leader, retry reports whether a
// later search might.
func (s leaderSearch) run(ctx context.Context, inUse endpoint) (found *leader, retry bool) {
	switch role, err := s.askRole(ctx, inUse); {
	case err == nil && role == "leader":
		return &leader{endpoint: inUse, foundAt: time.Now()}, false
	case err == nil && role == "": // there is no cluster
		return nil, false
	}

	asked := map[string]bool{inUse.address: true}
	for host := 0; host < s.hostCount && ctx.Err() == nil; host++ {
		lookupCtx, cancel := context.WithTimeout(ctx, searchTimeout)
		endpoints, err := s.resolve(lookupCtx, host)
		cancel()
		if err != nil {
			retry = true
			continue
		}

		for _, server := range oneFamily(endpoints, inUse) {
			if asked[server.address] || ctx.Err() != nil {
				continue
			}
			asked[server.address] = true

			if role, err := s.askRole(ctx, server); err == nil && role == "leader" {
				return &leader{endpoint: server, foundAt: time.Now()}, false
			}
			retry = true
		}
	}
	return nil, retry
}

// oneFamily returns those of a host's endpoints that have the IP version of inUse, or all of them if none has. A
// machine with an IPv4 and an IPv6 address thus counts once.
func oneFamily(endpoints []endpoint, inUse endpoint) []endpoint {
	isOtherFamily := func(server endpoint) bool { return server.isIPv6() != inUse.isIPv6() }
	if same := slices.DeleteFunc(slices.Clone(endpoints), isOtherFamily); len(same) > 0 {
		return same
	}
	return endpoints
}

func (e endpoint) isIPv6() bool { return strings.HasPrefix(e.address, "[") }

// askRole returns a server's role in its cluster, or "" if it is in none. It needs a new connection, because a follower
// relays even stats once it has relayed a command.
func (c *config) askRole(ctx context.Context, server endpoint) (string, error) {
	// A leader that calls would skip as slow is of no use.
	cn, err := c.dial(ctx, server, min(c.timeout, quickDialTimeout))
	if err != nil {
		return "", err
	}
	defer cn.socket.Close()

	ctx, cancel := context.WithTimeout(ctx, min(c.timeout, searchTimeout))
	defer cancel()
	if err := cn.loginAndGreet(ctx, c, nil); err != nil {
		return "", err
	}

	stop := cn.closeOnCancel(ctx)
	defer stop()
	cn.send([]request{{line: "stats"}})
	return cn.receiveRole()
}

// receiveRole reads the response to stats, and returns the value of cluster_role, or "" if there is none.
func (c *conn) receiveRole() (role string, err error) {
	for {
		raw, err := c.r.ReadSlice('\n')
		if err != nil {
			return "", err
		}

		line := strings.TrimSuffix(string(raw), "\r\n")
		if line == "END" {
			return role, nil
		}
		if !strings.HasPrefix(line, "STAT ") {
			return "", fmt.Errorf("unexpected response %.80q to stats", line)
		}
		if value, ok := strings.CutPrefix(line, "STAT cluster_role "); ok {
			role = value
		}
	}
}
