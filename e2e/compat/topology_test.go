//go:build e2e

package compat

import (
	"encoding/json"
	"net"
	"net/http"
	"path/filepath"
	"strconv"
	"testing"

	"qserver/e2e/support/harness"
)

const secret = "not a secret, only a test"

func newSlave(t *testing.T, dir string, master *server) *server {
	host, port, err := net.SplitHostPort(master.HTTP)
	must(t, err)
	return newServer(t, dir, "-sid", "2", "-mhost", host, "-mport", port)
}

// newCluster returns one server for each address. Their data directories are dir/0, dir/1 and so on.
// The timeout is long because the clients do not retry, and a busy machine must not cause an election.
func newCluster(t *testing.T, dir string, addresses []string) (nodes []*server) {
	cluster := harness.NewCluster(t, 0)
	cluster.Peers = addresses
	for i, address := range addresses {
		nodes = append(nodes, newServer(t, filepath.Join(dir, strconv.Itoa(i)), cluster.Flags(address, "-cluster-timeout", "3s", "-sync", "always")...))
	}
	return nodes
}

func startCluster(t *testing.T, binary, dir string, addresses []string) []*server {
	nodes := newCluster(t, dir, addresses)
	for _, n := range nodes {
		n.start(binary)
	}
	awaitLeader(t, binary, nodes)
	return nodes
}

// awaitLeader waits until every node is ready and `qserver cluster` finds nothing wrong.
func awaitLeader(t *testing.T, binary string, nodes []*server) (leader *server) {
	t.Helper()
	harness.Eventually(t, "a healthy cluster", func() bool {
		leader = nil
		for _, n := range nodes {
			if status, _ := n.request("GET /readyz"); status != http.StatusOK {
				return false
			}
			out, code := run(t, binary, "cluster", "-json", "-admin", n.HTTP)
			var status struct{ Role string }
			if code != 0 || json.Unmarshal([]byte(out), &status) != nil {
				return false
			}
			if status.Role == "leader" {
				leader = n
			}
		}
		return leader != nil
	})
	return leader
}

// position is equal on servers that have the same records.
type position struct{ LSN, Chain uint64 }

func (s *server) position() (p position) {
	if status, body := s.request("GET /api/v1/replication"); status == http.StatusOK {
		must(s.T, json.Unmarshal(body, &p))
	}
	return p
}

func awaitSameRecords(t *testing.T, servers ...*server) {
	t.Helper()
	for _, s := range servers[1:] {
		harness.Eventually(t, "replication", func() bool {
			p := s.position()
			return p.LSN > 0 && p == servers[0].position()
		})
	}
}
