//go:build e2e

package workers

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

// serverPair is two addresses, and a way to name both in a URL.
type serverPair struct {
	first, second string
	hosts         string
	subject       subject // whose producer can resolve the hosts
}

// serverScenarios has producers meet each fault of their first server, under each way of naming two.
func serverScenarios() (rows []scenario) {
	for _, naming := range []struct {
		name       string
		pair       func(*trial) serverPair
		frameworks subjectSet // Celery has its own time limits for a call, but leaves name resolution to the client
	}{{"host list", (*trial).hostList, onCelery}, {"one name", (*trial).oneName, 0}} {
		add := func(name string, release subjectSet, run func(*trial, serverPair)) {
			rows = append(rows, scenario{name: name + ", " + naming.name, ci: onClients, release: release, run: func(c *trial) {
				c.serve()
				run(c, naming.pair(c))
			}})
		}
		add("first server refuses", 0, func(c *trial, s serverPair) {
			c.newProducer(s, func(l *net.TCPListener) { l.Close() })
		})
		add("first server is off", naming.frameworks, func(c *trial, s serverPair) {
			c.newProducer(s, func(l *net.TCPListener) { powerOff(c, l) })
		})
		add("first server is frozen", 0, func(c *trial, s serverPair) {
			c.newProducer(s, func(*net.TCPListener) {}) // only the kernel accepts connections
		})
		add("first server has no leader yet", 0, func(c *trial, s serverPair) {
			node := c.leaderless()
			c.newProducer(s, func(l *net.TCPListener) { c.proxyOn(l, nil).redirect(node) })
		})
		add("first server restarts and freezes", naming.frameworks, (*trial).longLivedProducer)
		add("slow servers", 0, (*trial).slowServer)
	}
	return append(rows, scenario{name: "first server is the only one and restarts", run: (*trial).onlyServerRestarts, ci: onClients})
}

func (c *trial) hostList() serverPair {
	first, second := harness.FreeAddress(c), harness.FreeAddress(c)
	return serverPair{first, second, first + "," + second, c.subject}
}

// oneName gives the producers their own /etc/hosts.
func (c *trial) oneName() serverPair {
	testmode.NeedRoot(c, "replace /etc/hosts in a mount namespace")
	unshare, file := testmode.NeedProgram(c, "unshare"), filepath.Join(c.TempDir(), "hosts")
	c.must(os.WriteFile(file, []byte("127.0.0.1 localhost\n127.0.0.2 queue.test\n127.0.0.3 queue.test\n"), 0o644))
	s, port := c.subject, harness.PortOf(harness.FreeAddress(c))
	s.producer = func(t testing.TB, url string) *exec.Cmd {
		cmd := c.subject.producer(t, url)
		wrapper := []string{unshare, "--mount", "sh", "-c", `mount --bind "$0" /etc/hosts && exec "$@"`, file, cmd.Path}
		cmd.Path, cmd.Args = unshare, slices.Concat(wrapper, cmd.Args[1:])
		return cmd
	}
	return serverPair{"127.0.0.2:" + port, "127.0.0.3:" + port, "queue.test:" + port, s}
}

func listenAt(t testing.TB, address string) *net.TCPListener {
	l, err := net.Listen("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	return l.(*net.TCPListener)
}

// powerOff makes a listener drop connection requests, by filling its accept queue.
func powerOff(t testing.TB, l *net.TCPListener) {
	raw, err := l.SyscallConn()
	if err == nil {
		raw.Control(func(fd uintptr) { err = syscall.Listen(int(fd), 0) })
	}
	for timeout := waitLimit; err == nil; timeout = 50 * time.Millisecond {
		var conn net.Conn
		if conn, err = net.DialTimeout("tcp", l.Addr().String(), timeout); err == nil {
			t.Cleanup(func() { conn.Close() })
		}
	}
	if !os.IsTimeout(err) {
		t.Fatal(err)
	}
}

// newProducer starts a process for an enqueue, as PHP-FPM creates a client for each request. It must turn to the second server
// long before its timeout. The first then refuses connections, because on a loaded machine the client may come back to it.
func (c *trial) newProducer(s serverPair, fault func(first *net.TCPListener)) {
	first, second := listenAt(c, s.first), c.proxyOn(listenAt(c, s.second), nil)
	fault(first)
	go func() {
		for second.accepted.Load() == 0 && c.Context().Err() == nil {
			time.Sleep(firstTry)
		}
		first.Close()
	}()
	c.enqueue(c.produceAs(s.subject, "qserver://"+s.hosts+"?timeout=3600&retry=0"), "jobs", enqueueOptions{}, "job")
	c.wantItems(1)
}

// firstTry is how long a client waits for a server before it tries the others.
const firstTry = 200 * time.Millisecond

// longLivedProducer loses its connection, and then the server that it uses. It must not go back to that one.
func (c *trial) longLivedProducer(s serverPair) {
	var frozen atomic.Bool
	first := c.proxyOn(listenAt(c, s.first), func(bool, []byte) bool {
		if frozen.Load() {
			<-c.Context().Done()
		}
		return true
	})
	p := c.produceAs(s.subject, fmt.Sprintf("qserver://%s?timeout=%d&retry=50", s.hosts, shortLimit))
	c.enqueue(p, "jobs", enqueueOptions{}, "job")
	first.redirect(c.server.Addr)
	c.enqueue(p, "jobs", enqueueOptions{}, "after the restart")

	c.proxyOn(listenAt(c, s.second), nil)
	frozen.Store(true)
	c.enqueue(p, "jobs", enqueueOptions{}, "in the freeze")
	before := first.accepted.Load()
	for range 3 {
		c.enqueue(p, "jobs", enqueueOptions{}, "later")
	}
	if c.wantItems(6); first.accepted.Load() > before {
		c.Error("the producer went back to the frozen server")
	}
}

// slowServer has a distant master, and a slave that answers at once. A single try must still reach the master.
func (c *trial) slowServer(s serverPair) {
	c.proxyOn(listenAt(c, s.first), func(response bool, _ []byte) bool {
		if response {
			time.Sleep(2 * firstTry)
		}
		return true
	})
	c.proxyOn(listenAt(c, s.second), nil).redirect(c.newServer("-sid", "2", "-mhost", "127.0.0.1", "-mport", c.server.HTTPPort()).Addr)
	c.enqueue(c.produceAs(s.subject, "qserver://"+s.hosts+"?timeout=50&retry=0"), "jobs", enqueueOptions{}, "job")
	c.wantItems(1)
}

// onlyServerRestarts checks that a connection which was closed while it was idle does not use up a call's only try.
func (c *trial) onlyServerRestarts() {
	c.serve()
	p := c.produce("qserver://" + c.server.Addr + "?timeout=50&retry=0")
	c.enqueue(p, "jobs", enqueueOptions{}, "job")
	for _, o := range []enqueueOptions{{Key: "k"}, {Key: "k", Cancel: true}} {
		c.server.Stop()
		c.server.Start()
		c.enqueue(p, "jobs", o, "job")
	}
	c.wantItems(1)
}
