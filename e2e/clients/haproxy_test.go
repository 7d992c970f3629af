//go:build e2e

package clients

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

// TestHAProxy runs the configuration of docs/haproxy.md in front of the production set-up.
//
// That configuration lets a client that reconnects during a change of leader reach a follower. The lines "tcp-request
// inspect-delay 800ms" and "tcp-request content accept if WAIT_END" would give HAProxy time to notice the change. They
// delay every new connection, and so suit only clients with lasting connections and timeouts of over a second.
func TestHAProxy(t *testing.T) {
	t.Parallel()
	program := testmode.NeedProgram(t, "haproxy")
	production := harness.StartProduction(t)
	leader, followers := production.Leader(), production.Followers()

	// The second HAProxy can check the first leader's health, but cannot reach its memcached port.
	direct := startHAProxy(t, program, production, nil)
	partitioned := startHAProxy(t, program, production, leader)
	direct.awaitRouting(leader)
	partitioned.awaitRouting(followers...)

	// A connection that has sent no command to the leader outlives its leadership, unless HAProxy closes it.
	established := direct.front.Connect(t)
	production.TransferLeadership(t, followers[0])
	direct.awaitRouting(followers[0])
	partitioned.awaitRouting(followers[0])
	established.Do("set mail 0 0 1\r\na\r\n", "STORED")

	// The last node of a cluster still listens, but is not ready.
	followers[0].Kill()
	leader.Kill()
	harness.Await(t, "HAProxy to refuse clients", func() error {
		if _, err := direct.enqueue(); !errors.Is(err, errNoNode) {
			return fmt.Errorf("a connection has reached a node, with the result %v", err)
		}
		return nil
	})
}

// haproxy is a running HAProxy with the manual's configuration.
type haproxy struct {
	t          testing.TB
	production *harness.Production
	front      *harness.Process // the address for clients
}

// startHAProxy starts HAProxy. If unreachable is not nil, HAProxy gets a closed port as that node's memcached port.
func startHAProxy(t testing.TB, program string, production *harness.Production, unreachable *harness.Process) *haproxy {
	h := &haproxy{
		t:          t,
		production: production,
		front:      &harness.Process{T: t, Addr: harness.FreeAddress(t), Production: production},
	}

	process := harness.Spawn(t, exec.Command(program, "-db", "-f", h.writeConfig(unreachable)))
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("the HAProxy at %s printed\n%s", h.front.Addr, process.Output())
		}
	})
	return h
}

// writeConfig writes the manual's configuration with the test's addresses, and returns its path.
func (h *haproxy) writeConfig(unreachable *harness.Process) string {
	blocks := harness.CodeBlocks(h.t, "../../docs/haproxy.md")
	recipe := slices.IndexFunc(blocks, func(block harness.CodeBlock) bool { return block.Language == "haproxy" })
	config := "global\n    maxconn 100\n" + blocks[recipe].Text

	replace := func(old, replacement string) {
		if !strings.Contains(config, old) {
			h.t.Fatalf("the configuration lacks %q:\n%s", old, config)
		}
		config = strings.ReplaceAll(config, old, replacement)
	}
	replace("127.0.0.1:11211", h.front.Addr)
	replace("/etc/qserver/ca.pem", h.production.CA)

	// The nodes share a host here, so each has its own HTTP port, which HAProxy looks up by the server's name.
	var httpPorts strings.Builder
	for i, node := range h.production.Nodes {
		address := node.Addr
		if node == unreachable {
			address = harness.FreeAddress(h.t)
		}
		replace(fmt.Sprintf("10.0.0.%d:11211", i+1), address)
		fmt.Fprintf(&httpPorts, "q%d %s\n", i+1, node.HTTPPort())
	}
	replace("port 1978", "port srv_name,map_beg_int("+h.writeFile("ports.map", httpPorts.String())+")")

	return h.writeFile("haproxy.cfg", config)
}

func (h *haproxy) writeFile(name, text string) (path string) {
	path = filepath.Join(h.t.TempDir(), name)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		h.t.Fatal(err)
	}
	return path
}

// awaitRouting waits until a series of new connections reaches all of these nodes, and no other. It must wait, because
// HAProxy takes every server for healthy until its first check, and learns of each change late.
func (h *haproxy) awaitRouting(want ...*harness.Process) {
	h.t.Helper()

	harness.Await(h.t, "HAProxy's choice of nodes", func() error {
		reached := make(map[*harness.Process]bool)
		for range 2 * len(h.production.Nodes) {
			node, err := h.enqueue()
			if err != nil {
				return err
			}
			if !slices.Contains(want, node) {
				return fmt.Errorf("a connection has reached the node at %s", node.Addr)
			}
			reached[node] = true
		}

		if len(reached) < len(want) {
			return fmt.Errorf("the connections have reached %d nodes, want %d", len(reached), len(want))
		}
		return nil
	})
}

var errNoNode = errors.New("HAProxy has passed the connection to no node")

// enqueue stores a job over a new connection, and returns the node to which HAProxy has passed that connection.
func (h *haproxy) enqueue() (*harness.Process, error) {
	conn, err := harness.Dial(h.front.Addr)
	if err != nil {
		return nil, err
	}
	defer conn.Close()

	secure := tls.Client(conn.Conn, h.production.TLS)
	if err := secure.Handshake(); err != nil {
		return nil, fmt.Errorf("%w: %w", errNoNode, err)
	}

	// A follower answers stats itself until it has forwarded a command.
	login := harness.Operator + " " + h.production.Password(harness.Operator)
	fmt.Fprintf(secure, "set login 0 0 %d\r\n%s\r\nstats\r\nset mail 0 0 1\r\na\r\nquit\r\n", len(login), login)
	replies, err := io.ReadAll(secure)

	stored := strings.HasSuffix(string(replies), "END\r\nSTORED\r\n")
	for _, node := range h.production.Nodes {
		if stored && strings.Contains(string(replies), fmt.Sprintf("STAT pid %d\r\n", node.Pid)) {
			return node, nil
		}
	}
	return nil, fmt.Errorf("got the replies %q and the error %v, want a node's pid and STORED", replies, err)
}
