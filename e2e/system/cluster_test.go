//go:build e2e

package system

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"qserver/e2e/support/harness"
	"qserver/replication/cluster"
)

// members are the servers of a cluster, real programs, and the clients that work with them.
type members struct {
	t      testing.TB
	k      *killer // its seed, and the folder that the servers' data folders are in
	list   []*member
	args   []string // flags of all servers
	secret string   // file
	h      *history
	load   *clusterLoad
	rest   time.Duration // of producers after each message
	within func(func())  // runs what makes connections of clients; they may have a network of their own
}

// network is one of a server's own.
type network interface{ in(fn func()) }

// member is a server of a cluster.
type member struct {
	*harness.Process
	c      *members
	name   string // its -cluster-listen
	admin  string
	net    network     // nil: the machine's
	founds bool        // it is one of the first
	past   string      // what the programs have printed that ended before
	away   atomic.Bool // it is paused or cut off: clients wait for it in vain
	conns  sync.Map    // clients' connections to it
}

// calm are flags for tests whose clients don't expect another leader, which a busy machine could bring about.
var calm = []string{"-cluster-timeout", "3s"}

// hasty are flags for tests that need many elections, or one within awayTime.
var hasty = []string{"-cluster-timeout", "300ms"}

// startMembers starts a cluster of three and waits until one of them leads. args are flags of all.
func startMembers(t testing.TB, args ...string) *members {
	t.Helper()
	return startSomeMembers(t, 3, args...)
}

func startSomeMembers(t testing.TB, count int, args ...string) *members {
	t.Helper()
	c := newMembers(t, args...)
	for range count {
		c.add(harness.FreeAddress(t), harness.FreeAddress(t), harness.FreeAddress(t), nil)
	}
	c.startAll()
	return c
}

func newMembers(t testing.TB, args ...string) *members {
	t.Helper()
	return &members{t: t, rest: 2 * time.Millisecond, k: newKiller(t), args: args, h: newHistory(), within: func(fn func()) { fn() },
		secret: harness.NewCluster(t, 0).SecretFile}
}

// add notes a server. It does not start it.
func (c *members) add(name, listen, admin string, in network) *member {
	c.t.Helper()
	dir := filepath.Join(c.k.dir, fmt.Sprint(len(c.list)+1))
	if err := os.Mkdir(dir, 0o700); err != nil {
		c.t.Fatal(err)
	}
	m := &member{Process: harness.NewNode(c.t, dir, listen), c: c, name: name, admin: admin, net: in}
	m.HTTP, m.Dial = admin, c.dial
	c.list = append(c.list, m)
	return m
}

// startAll starts all servers, and waits for a leader whom all follow.
func (c *members) startAll() {
	c.t.Helper()
	for _, m := range c.list {
		m.founds = true
	}
	for _, m := range c.list {
		m.start()
	}
	c.t.Cleanup(func() {
		for _, m := range c.list {
			if c.t.Failed() {
				c.t.Logf("%s printed:\n%s", m.name, m.printed())
			}
		}
	})
	c.healthy()
}

// start starts the server and waits until it is ready.
func (m *member) start() {
	m.T.Helper()
	m.past += m.Output()
	known := harness.Cluster{SecretFile: m.c.secret}
	for _, other := range m.c.list {
		if other.founds || other == m {
			known.Peers = append(known.Peers, other.name)
		}
	}
	m.Args = append(known.Flags(m.name, "-admin", m.admin, "-drain", "0s"), m.c.args...)
	m.in(m.Start)
	m.away.Store(false)
}

// in runs fn in the server's network.
func (m *member) in(fn func()) {
	if m.net == nil {
		fn()
		return
	}
	m.net.in(fn)
}

func (m *member) printed() string {
	return m.past + m.Output()
}

// leaves notes that clients can't reach the server for a while, or get no answer: they soon try others.
func (m *member) leaves() {
	m.away.Store(true)
	m.conns.Range(func(c, _ any) bool { return c.(net.Conn).SetDeadline(time.Now().Add(awayTime)) == nil })
}

// pause stops the process until wake is called.
func (m *member) pause() {
	m.Suspend()
	m.leaves()
}

func (m *member) wake() {
	m.Resume()
	m.away.Store(false)
}

// status is what the server says of the cluster.
func (m *member) status() (s cluster.Status, err error) {
	return s, m.GetJSON(cluster.StatusPath, &s)
}

// dial connects to a server as a client does.
func (c *members) dial(address string) (nc net.Conn, err error) {
	c.within(func() { nc, err = net.DialTimeout("tcp", address, time.Second) })
	return nc, err
}

// leader waits until one of the servers leads that the test has not paused, killed or cut off, and returns it.
func (c *members) leader() (leader *member) {
	c.t.Helper()
	c.await("a server leads", func() error {
		for _, m := range c.list {
			if !m.Running() || m.away.Load() {
				continue
			}
			if s, err := m.status(); err == nil && s.Role == "leader" {
				leader = m
				return nil
			}
		}
		return errors.New("none leads")
	})
	return leader
}

// follower returns a server that does not lead, and another one.
func (c *members) followers() []*member {
	c.t.Helper()
	leader := c.leader()
	return slices.DeleteFunc(slices.Clone(c.list), func(m *member) bool { return m == leader || !m.Running() })
}

// healthy waits until all running servers are members with a vote, and returns their leader.
func (c *members) healthy() *harness.Process {
	c.t.Helper()
	var running []*harness.Process
	for _, m := range c.list {
		if m.Running() {
			running = append(running, m.Process)
		}
	}
	return harness.AwaitLeader(c.t, running...)
}

// whole is healthy, and also waits until the servers have applied what the leader has now. That takes up to two election timeouts.
func (c *members) whole() {
	c.t.Helper()
	var want uint64
	c.await("all servers have the leader's records", func() error {
		var s cluster.Status
		if err := c.healthy().GetJSON(cluster.StatusPath, &s); err != nil {
			return err
		}
		if want == 0 {
			for _, m := range s.Members {
				want = max(want, m.LSN)
			}
		}
		if slices.ContainsFunc(s.Members, func(m cluster.MemberStatus) bool { return m.Reachable && m.LSN < want }) {
			return fmt.Errorf("want LSN %d: %+v", want, s)
		}
		return nil
	})
}

// await waits until there is no error any more.
func (c *members) await(what string, wrong func() error) {
	c.t.Helper()
	harness.Await(c.t, what, wrong)
}

// qserver runs a subcommand that asks a server of the cluster.
func (m *member) qserver(args ...string) string {
	m.T.Helper()
	return harness.MustRun(m.T, append([]string{args[0], "-admin", m.admin}, args[1:]...)...)
}

var ledIn = regexp.MustCompile(`(?m)^time=(\S+) .*msg="this server leads the cluster"`)

// leads are the times at which a server began to lead, in order.
func (c *members) leads() (times []time.Time) {
	c.t.Helper()
	for _, m := range c.list {
		for _, found := range ledIn.FindAllStringSubmatch(m.printed(), -1) {
			at, err := time.Parse(time.RFC3339, found[1])
			if err != nil {
				c.t.Fatal(err)
			}
			times = append(times, at)
		}
	}
	slices.SortFunc(times, time.Time.Compare)
	return times
}

// TestClusterFaults has clients work with a cluster of three while something happens to its servers, and verifies what they were told.
func TestClusterFaults(t *testing.T) {
	t.Parallel()
	testClusterFaults(t)
}

func BenchmarkTargetClusterFaults(b *testing.B) { testClusterFaults(b) }

func testClusterFaults(t testing.TB) {
	for _, tt := range []struct {
		name string
		args []string
		do   func(*members)
	}{
		{"the leader is killed, with -sync always", []string{"-sync", "always"}, func(c *members) {
			m := c.leader()
			m.Kill()
			c.works(200)
			m.start()
		}},
		{"the leader is paused", nil, func(c *members) {
			m := c.leader()
			m.pause()
			time.Sleep(4 * time.Second) // longer than a disk may hang: the node must not blame its disk
			c.works(100)
			m.wake()
			c.works(200)
		}},
	} {
		scenario(t, tt.name, func(t testing.TB) {
			c := startMembers(t, tt.args...)
			c.work(clusterProducers, 4)
			c.works(200)
			tt.do(c)
			c.verify()
		})
	}
}
