//go:build e2e

package system

import (
	"fmt"
	"os"
	"slices"
	"testing"
	"time"

	"qserver/e2e/support/testmode"
)

// startFarMembers is startMembers with a network for each server, and one for the clients, that a switch joins.
func startFarMembers(t testing.TB, args ...string) *members {
	t.Helper()
	c := newMembers(t, slices.Concat(hasty, args, []string{"-insecure"})...)
	hub, nets := switched(t, 3)
	c.within = hub.in
	for _, n := range nets {
		c.add(n.address+":7001", n.address+":11211", n.address+":1978", n)
	}
	c.startAll()
	return c
}

// switched returns namespaces that are joined by a switch, which is in the namespace hub.
func switched(t testing.TB, count int) (hub *namespace, nets []*namespace) {
	t.Helper()
	testmode.NeedRoot(t, "create network namespaces")
	testmode.NeedProgram(t, "ip")
	hub = newNamespace(t)
	if out, err := hub.command("ip", "link", "add", "switch", "type", "bridge").CombinedOutput(); err != nil {
		testmode.Missing(t, "no bridge can be made here (in a container: --cap-add NET_ADMIN): %v %s", err, out)
	}
	hub.run("ip", "address", "add", "10.77.1.100/24", "dev", "switch")
	hub.run("ip", "link", "set", "switch", "up")
	for i := range count {
		n := newNamespace(t)
		n.address = fmt.Sprintf("10.77.1.%d", i+1)
		port := fmt.Sprint("port", i+1)
		hub.run("ip", "link", "add", port, "type", "veth", "peer", "name", cable, "netns", fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), n.file.Fd()))
		hub.run("ip", "link", "set", port, "master", "switch", "up")
		n.run("ip", "link", "set", "lo", "up")
		n.run("ip", "address", "add", n.address+"/24", "dev", cable)
		n.run("ip", "link", "set", cable, "up")
		nets = append(nets, n)
	}
	return hub, nets
}

// cut has a fault part the server from all others until mend is called.
func (m *member) cut(fault func() (mend func())) (mend func()) {
	mended := fault()
	m.leaves()
	return func() {
		mended()
		m.away.Store(false)
	}
}

// deafTo loses what comes from one address.
func (n *namespace) deafTo(address string) (mend func()) { return n.drop("ip saddr " + address) }

// wrongMTU loses the large packets that are sent over the cable.
func (n *namespace) wrongMTU() (mend func()) {
	return n.filter(fmt.Sprintf("type filter hook output priority 0; oifname %q meta length > 1450 drop", cable))
}

// TestClusterNetwork parts the servers of a cluster in every way while clients work with them, and joins them again.
func TestClusterNetwork(t *testing.T) {
	t.Parallel()
	testClusterNetwork(t)
}

func BenchmarkTargetClusterNetwork(b *testing.B) { testClusterNetwork(b) }

func testClusterNetwork(t testing.TB) {
	for i, tt := range []struct {
		name string
		args []string
		do   func(*members)
	}{
		{"the leader's cable", nil, func(c *members) {
			mend := c.leader().cut(c.leader().cable().unplug)
			c.works(200)
			mend()
		}},
		{"the leader hears nothing", nil, func(c *members) {
			mend := c.leader().cut(c.leader().cable().deaf)
			c.works(200)
			mend()
		}},
		{"the leader is not heard", nil, func(c *members) {
			mend := c.leader().cut(c.leader().cable().mute)
			c.works(200)
			mend()
		}},
		{"the leader's large packets vanish", nil, func(c *members) {
			m := c.leader()
			conn, err := c.dial(m.Addr)
			if err != nil {
				c.t.Fatal(err)
			}
			defer conn.Close()

			begin := time.Now()
			mend := m.cut(m.cable().wrongMTU)
			fmt.Fprintf(conn, "set large 0 0 2000\r\n%2000s\r\n", "")
			c.leader()
			c.works(200)
			target(c.t, "storing again", time.Since(begin), 15*time.Second)
			mend()
		}},
		{"between the leader and one follower", nil, func(c *members) {
			mend := c.leader().cable().deafTo(c.followers()[0].cable().address)
			c.works(200)
			mend()
		}},
		{"both followers, and back", nil, func(c *members) {
			var mends []func()
			for _, m := range c.followers() {
				mends = append(mends, m.cut(m.cable().unplug))
			}
			stored := c.load.stored.Load()
			time.Sleep(2 * time.Second)
			if more := c.load.stored.Load() - stored; more > int64(2*clusterProducers) {
				c.t.Errorf("%d messages were stored without a majority", more)
			}
			for _, mend := range mends {
				mend()
			}
			c.works(200)
		}},
		{"the leader's machine vanishes", nil, func(c *members) {
			m := c.leader()
			mend := m.cut(m.cable().unplug)
			m.Kill()
			c.works(200)
			mend()
			m.start()
		}},
		{"slow, and one packet of 30 is lost", nil, func(c *members) {
			for _, m := range c.list {
				c.t.Log(m.cable().slow())
				m.cable().lossy()
			}
			c.works(100)
			m := c.leader()
			m.Kill()
			c.works(100)
			m.start()
		}},
	} {
		scenario(t, tt.name, func(t testing.TB) {
			if i > 0 {
				testmode.NeedFull(t)
			}
			c := startFarMembers(t, tt.args...)
			c.work(clusterProducers, 4)
			c.works(200)
			tt.do(c)
			c.works(200)
			c.verify()
		})
	}
}

// cable is the server's network.
func (m *member) cable() *namespace { return m.net.(*namespace) }
