//go:build e2e

package clients

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

// TestReadmeLoopThroughDegradedCluster works through a follower while DNS is down and the other follower is frozen.
func TestReadmeLoopThroughDegradedCluster(t *testing.T) {
	t.Parallel()
	harness.NeedPHP(t)
	wrapper, stopDNS := privateDNS(t, "nodes.test")
	c := harness.NewCluster(t, 3)
	for i, peer := range c.Peers {
		c.Peers[i] = "nodes.test:" + harness.PortOf(peer)
	}
	var nodes []*harness.Process
	for _, peer := range c.Peers {
		// With the default timeout, a busy machine could cause an election, which may repeat a job.
		node := &harness.Process{T: t, Program: append(slices.Clone(wrapper), harness.Binary(t)), Dir: t.TempDir(), Addr: harness.AnyPort,
			Args: c.Flags(peer, "-cluster-timeout", "3s")}
		node.Start()
		nodes = append(nodes, node)
	}
	leader := harness.AwaitLeader(t, nodes...)
	followers := slices.DeleteFunc(nodes, func(p *harness.Process) bool { return p == leader })

	stopDNS()
	followers[0].Suspend()
	runReadmeLoopAmongBadJobs(t, followers[1])
	followers[1].Fetch(t, "/readyz")
}

// privateDNS returns a command prefix under which name resolves to 127.0.0.1. After stop, lookups go to a server that never responds.
func privateDNS(t *testing.T, name string) (wrapper []string, stop func()) {
	t.Helper()
	testmode.NeedRoot(t, "create mount namespaces")
	testmode.NeedProgram(t, "unshare")
	// resolv.conf takes no port, so concurrent runs need different addresses.
	ip := fmt.Sprintf("127.53.%d.%d", byte(os.Getpid()>>8), byte(os.Getpid()))
	silent, err := net.ListenPacket("udp", ip+":53")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { silent.Close() })
	dir := t.TempDir()
	write := func(file, text string) {
		if err := os.WriteFile(filepath.Join(dir, file), []byte(text+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("resolv.conf", "nameserver "+ip)
	write("hosts", "127.0.0.1 localhost "+name)
	const script = `mount --bind "$0/hosts" /etc/hosts && mount --bind "$0/resolv.conf" /etc/resolv.conf && exec "$@"`
	return []string{"unshare", "--mount", "sh", "-c", script, dir}, func() {
		write("hosts", "127.0.0.1 localhost")
		time.Sleep(5 * time.Second) // Go caches the hosts file for this long
		t.Cleanup(func() {
			silent.SetReadDeadline(time.Now().Add(harness.Timeout))
			if _, _, err := silent.ReadFrom(make([]byte, 512)); err != nil {
				t.Errorf("no lookup reached the silent server: %v", err)
			}
		})
	}
}
