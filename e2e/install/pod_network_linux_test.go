//go:build e2e

package install

import (
	"encoding/binary"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

const (
	isolatedVariable = "QSERVER_TEST_ISOLATED"
	podSubnet        = "10.77.0."
	podNameServer    = podSubnet + "254"
	podDomain        = ".shop.svc.cluster.local"
	podResolvConf    = "nameserver " + podNameServer + "\nsearch shop.svc.cluster.local svc.cluster.local cluster.local\noptions ndots:5\n"
)

// isolate runs the test again in new network, mount and PID namespaces, and calls body there. Its network has no route
// elsewhere, so pods can use their real ports and names, and no process outlives the test.
func isolate(t *testing.T, body func()) {
	if os.Getenv(isolatedVariable) != "" {
		body()
		return
	}

	testmode.NeedRoot(t, "give each pod its own network and root directory")
	need(t, "unshare", "ip", "chroot", "openssl")
	runtimeProgram(t, "helm", "helm")
	t.Parallel()

	resolvConf := filepath.Join(t.TempDir(), "resolv.conf")
	write(t, resolvConf, podResolvConf)
	cmd := shell(".", `exec unshare --net --mount --pid --kill-child --mount-proc sh -ec '
		mount --bind "$1" /etc/resolv.conf
		mkdir -p /run/netns
		mount -t tmpfs none /run/netns
		ip link set lo up
		ip link add bridge0 up address 02:00:00:00:00:fe type bridge
		ip address add "$2/24" dev bridge0
		shift 2
		"$@"' sh "$@"`,
		resolvConf, podNameServer, os.Args[0], "-test.v", "-test.timeout=10m", "-test.run=^"+strings.ReplaceAll(t.Name(), "/", "$/^")+"$")
	cmd.Env = append(os.Environ(), isolatedVariable+"=1", "QSERVER_TEST_BINARY="+harness.Binary(t))

	out, err := cmd.CombinedOutput()
	t.Logf("%s", out)
	if err != nil || !strings.Contains(string(out), "--- PASS: "+t.Name()+" ") {
		t.Errorf("the isolated test has not passed: %v", err)
	}
}

// addPodNetwork creates a network namespace that is named after its address, on the bridge.
func addPodNetwork(t *testing.T, ip string) {
	output(t, shell(".", `ip netns add $1
		ip link add to-$1 up master bridge0 type veth peer name eth0 netns $1
		printf '%s\n' "address add $1/24 dev eth0" 'link set eth0 up' 'link set lo up' | ip -n $1 -batch -`, ip))
}

// removePodNetwork makes the address silent, like that of a deleted pod.
func removePodNetwork(t *testing.T, ip string) {
	output(t, shell(".", `ip link delete to-$1; ip netns delete $1`, ip))
}

// clusterDNS answers queries for the addresses in records.
type clusterDNS struct {
	records atomic.Pointer[map[string][]string]
}

func startClusterDNS(t *testing.T) *clusterDNS {
	conn, err := net.ListenPacket("udp", podNameServer+":53")
	must(t, err)
	t.Cleanup(func() { conn.Close() })

	dns := new(clusterDNS)
	dns.records.Store(&map[string][]string{})
	go func() {
		for query := make([]byte, 1500); ; {
			n, client, err := conn.ReadFrom(query)
			if err != nil {
				return
			}
			conn.WriteTo(dns.answer(query[:n]), client)
		}
	}()
	return dns
}

// answer builds the response to a query with one question, as RFC 1035 describes in 4.1.
func (d *clusterDNS) answer(query []byte) []byte {
	const headerSize, typeA, nameError = 12, 1, 3

	var labels []string
	end := headerSize
	for ; query[end] != 0; end += 1 + int(query[end]) {
		labels = append(labels, string(query[end+1:][:query[end]]))
	}
	addresses := (*d.records.Load())[strings.Join(labels, ".")]

	response := append([]byte{query[0], query[1], 0x85, 0x80, 0, 1, 0, 0, 0, 0, 0, 0}, query[headerSize:end+5]...)
	if len(addresses) == 0 {
		response[3] |= nameError
	}
	if binary.BigEndian.Uint16(query[end+1:]) == typeA {
		response[7] = byte(len(addresses))
		for _, address := range addresses {
			response = append(response, 0xc0, headerSize, 0, typeA, 0, 1, 0, 0, 0, 0, 0, 4)
			response = append(response, net.ParseIP(address).To4()...)
		}
	}
	return response
}
