package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// An entry of -servers that starts with clusterPrefix, such as 3xqserver/enqueue, is a cluster of clusterSize nodes.
const (
	clusterPrefix = "3x"
	clusterSize   = 3
)

// writeSecret writes the secret that servers share, and returns its file.
func (e *env) writeSecret() (path string, err error) {
	path = filepath.Join(e.dir, "secret")
	return path, os.WriteFile(path, []byte("the servers of bench share it\n"), 0o600)
}

// startCluster starts a cluster of qservers and returns its leader.
func (t target) startCluster(ctx context.Context, e *env, flags ...string) (leader *server, err error) {
	secretFile, err := e.writeSecret()
	if err != nil {
		return nil, err
	}

	if t.binary == "" {
		if t.binary, err = e.qserver(ctx); err != nil { // Build it before the nodes start concurrently.
			return nil, err
		}
	}

	// Every node must know all cluster addresses when it starts.
	addresses, err := freeClusterAddresses()
	if err != nil {
		return nil, err
	}
	for i, address := range addresses {
		addresses[i] = e.nodeAddress(address)
	}

	nodes, err := t.startMembers(ctx, e, addresses, secretFile, flags)
	if err != nil {
		nodes.killStarted()
		return nil, err
	}

	leader, err = nodes.awaitLeader(ctx)
	if err != nil {
		nodes.killStarted()
		return nil, err
	}

	leader.otherNodes = nodes.without(leader)
	return leader, nil
}

// freeClusterAddresses returns a different free address for each node.
func freeClusterAddresses() (addresses []string, err error) {
	addresses = make([]string, clusterSize)
	for i := range addresses {
		if addresses[i], err = nonEphemeralPort(addresses); err != nil {
			return nil, err
		}
	}
	return addresses, nil
}

// startMembers starts a node at each address, concurrently. Even with an error, it returns those that have started.
func (t target) startMembers(
	ctx context.Context, e *env, addresses []string, secretFile string, flags []string,
) (members, error) {
	nodes := make(members, len(addresses))
	err := inParallel(addresses, func(address string) (err error) {
		i := slices.Index(addresses, address)

		// Start the node as a single server, or start would create another cluster.
		single := t
		single.clustered = false
		single.flags = slices.Concat(t.flags, []string{
			"-cluster", strings.Join(addresses, ","), "-cluster-listen", address, "-cluster-secret-file", secretFile,
		})
		if nodes[i], err = single.start(ctx, e, flags...); err != nil {
			return err
		}

		nodes[i].clustered = true
		nodes[i].clusterAddr = addresses[i]
		return nil
	})
	return nodes, err
}

// after returns the member that follows node, or the first if node is the last.
func (m members) after(node *server) *server {
	next := slices.Index(m, node) + 1
	return m[next%len(m)]
}

// without returns a copy of m that lacks node.
func (m members) without(node *server) members {
	return slices.DeleteFunc(slices.Clone(m), func(member *server) bool { return member == node })
}

// killStarted kills the nodes that a failed start has left running.
func (m members) killStarted() {
	for _, node := range m {
		if node != nil && node.proc != nil {
			node.proc.kill()
		}
	}
}

// nonEphemeralPort returns a loopback address that was free a moment ago and is not in taken. The port is below the
// usual ephemeral range, so no outgoing connection takes it and a killed server can restart on it.
func nonEphemeralPort(taken []string) (string, error) {
	const (
		firstPort   = 12_000
		portCount   = 20_000
		maxAttempts = 1000
	)

	for range maxAttempts {
		address := fmt.Sprintf("127.0.0.1:%d", firstPort+rand.IntN(portCount))
		if slices.Contains(taken, address) {
			continue
		}

		listener, err := net.Listen("tcp", address)
		if err != nil {
			continue // probably in use
		}
		return address, listener.Close()
	}
	return "", errors.New("no free port from 12000 to 31999")
}

// members are the servers of a cluster.
type members []*server

// clusterStatus is part of the response to GET /api/v1/cluster.
type clusterStatus struct{ Role, Leader string }

// awaitLeader waits until all nodes agree on a leader, and returns it.
func (m members) awaitLeader(ctx context.Context) (leader *server, err error) {
	err = eventually(ctx, "a server leads that all others know", func() bool {
		leader = nil
		nodesByLeader := make(map[string]int) // how many nodes name each address as their leader
		for _, node := range m {
			status, _, err := getJSON[clusterStatus](ctx, node, "/api/v1/cluster")
			if err == nil && status.Role == "leader" {
				leader = node
			}
			nodesByLeader[status.Leader]++
		}

		return leader != nil && nodesByLeader[leader.clusterAddr] == len(m)
	})
	return leader, err
}

// eventually polls a condition for up to a minute. what describes the condition in the timeout error.
func eventually(ctx context.Context, what string, condition func() bool) error {
	deadline := time.Now().Add(time.Minute)
	for !condition() {
		if time.Now().After(deadline) {
			return fmt.Errorf("timed out after a minute, waiting until %s", what)
		}
		if err := sleep(ctx, 5*time.Millisecond); err != nil {
			return err
		}
	}
	return nil
}
