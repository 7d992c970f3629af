//go:build e2e

package system

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"qserver/cmd/qserver/cli"
	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

// wipe removes all data of a server that is not running.
func (m *member) wipe() {
	m.T.Helper()
	entries, err := os.ReadDir(m.Dir)
	if err != nil {
		m.T.Fatal(err)
	}
	for _, e := range entries {
		if err := os.RemoveAll(filepath.Join(m.Dir, e.Name())); err != nil {
			m.T.Fatal(err)
		}
	}
}

// TestClusterMembers changes the members of a cluster while clients work with them.
func TestClusterMembers(t *testing.T) {
	t.Parallel()
	testClusterMembers(t)
}

func BenchmarkTargetClusterMembers(b *testing.B) { testClusterMembers(b) }

func testClusterMembers(t testing.TB) {
	for _, tt := range []struct {
		name string
		args []string
		do   func(*members)
	}{
		{"one is removed, and another added", calm, func(c *members) {
			m := c.followers()[0]
			c.t.Log(c.leader().qserver("cluster", "remove", m.name))
			m.WantExit(cli.ExitNotDone)
			if !strings.Contains(m.Output(), "this server was removed from the cluster") {
				c.t.Errorf("the removed server does not say so:\n%s", m.Output())
			}
			c.works(100)
			fourth := c.list[3]
			fourth.start()
			c.t.Log(c.leader().qserver("cluster", "add", fourth.name))
			c.follows(fourth)
		}},
		{"one comes back with another address", nil, func(c *members) {
			for _, m := range c.list[:3] {
				m.Kill()
				m.name = harness.FreeAddress(c.t)
				m.start()
				c.follows(m)
			}
		}},
		{"another one is told to lead", calm, func(c *members) {
			for range 5 {
				begin, next := time.Now(), c.followers()[0]
				next.qserver("cluster", "lead", next.name)
				c.works(10)
				c.t.Logf("%s leads after %v", next.name, time.Since(begin).Round(time.Millisecond))
			}
		}},
		{"one is removed while it is off", calm, func(c *members) {
			m := c.followers()[0]
			m.Kill()
			c.t.Log(c.leader().qserver("cluster", "remove", m.name))
			m.start()
			m.WantExit(cli.ExitNotDone)
			c.works(100)
		}},
	} {
		scenario(t, tt.name, func(t testing.TB) {
			c := startMembers(t, tt.args...)
			c.add(harness.FreeAddress(t), harness.FreeAddress(t), harness.FreeAddress(t), nil) // it is not running yet
			c.work(clusterProducers, 4)
			c.works(100)
			tt.do(c)
			c.works(100)
			c.verify()
		})
	}
}

// follows waits until the server has a vote, and has caught up but for what clients are just doing.
func (c *members) follows(m *member) {
	c.t.Helper()
	begin := time.Now()
	c.await(m.name+" follows", func() error {
		s, err := c.leader().status()
		if err != nil {
			return err
		}
		for _, other := range s.Members {
			healthy := other.Reachable && other.Lag < 100 && other.Error == ""
			if other.Address == m.name && other.Voter && healthy {
				return nil
			}
		}
		return fmt.Errorf("the leader reports %+v, want %s as a reachable voter with a lag below 100 and no error", s, m.name)
	})
	c.t.Logf("%s follows after %v", m.name, time.Since(begin).Round(time.Millisecond))
}

// TestClusterAddLarge adds a server to a cluster that has 200 MB of messages, while clients work.
func TestClusterAddLarge(t *testing.T) {
	testmode.NeedFull(t)
	t.Parallel()
	c := startMembers(t, append(calm, "-ulim", "16MiB")...)
	fourth := c.add(harness.FreeAddress(t), harness.FreeAddress(t), harness.FreeAddress(t), nil)
	count := 200
	body := strings.Repeat("0123456789abcdef", 1<<16)
	w, err := harness.Dial(c.leader().Addr)
	if err != nil {
		t.Fatal(err)
	}
	defer w.Close()
	for i := range count {
		fmt.Fprintf(w, "set large 0 0 %d\r\n%04d%s\r\n", 4+len(body), i, body)
		if answer, err := w.Line(); answer != "STORED" {
			t.Fatal(answer, err)
		}
	}
	c.work(clusterProducers, 4)
	c.works(100)
	fourth.start()
	t.Log(c.leader().qserver("cluster", "add", fourth.name))
	c.follows(fourth)
	c.works(100)
	c.verify()
	if n := fourth.Stat("large_items"); n != count {
		t.Errorf("the new server has %d large messages, want %d", n, count)
	}
}

// TestClusterRecover makes the last of three servers a single one, and that one a cluster again.
func TestClusterRecover(t *testing.T) {
	testmode.NeedFull(t)
	t.Parallel()
	c := startMembers(t, calm...)
	enqueueRange(t, c.followers()[0].Addr, "jobs", 1, 1000)
	c.whole()
	last := c.followers()[1]
	for _, m := range c.list {
		m.Kill()
	}
	if _, err := harness.Run(t, "-data", last.Dir, "-listen", "127.0.0.1:0", "-admin", "127.0.0.1:0"); err == nil || !strings.Contains(err.Error(), "qserver cluster recover") {
		t.Errorf("a start without -cluster: %v, want that it names the command", err)
	}
	t.Log(harness.MustRun(t, "cluster", "recover", "-look", last.Dir))
	if out := harness.MustRun(t, "cluster", "recover", last.Dir); !strings.Contains(out, "It has 1000 messages") {
		t.Errorf("recover printed %q", out)
	}
	last.Args = nil
	last.Start()
	enqueueRange(t, last.Addr, "jobs", 1001, 1001)
	last.Kill()
	for _, m := range c.list {
		if m != last {
			m.wipe()
		}
		m.start()
	}
	c.whole()
	wantRange(t, drainQueue(t, c.followers()[0].Addr, "jobs"), 1, 1001)
}

// TestClusterOfFive: two of five are away at a time, each time others, and one of those that stay loses power.
func TestClusterOfFive(t *testing.T) {
	testmode.NeedFull(t)
	t.Parallel()
	c := startSomeMembers(t, 5, hasty...)
	c.work(clusterProducers, 4)
	for range 3 {
		c.works(100)
		c.list[0].pause()
		c.list[1].pause()
		c.works(100)
		c.list[2].Kill()
		stored := c.load.stored.Load()
		time.Sleep(time.Second)
		if more := c.load.stored.Load() - stored; more > 2*clusterProducers {
			t.Errorf("%d messages were stored without a majority", more)
		}
		c.list[2].start()
		c.works(100)
		c.list[0].wake()
		c.list[1].wake()
		c.list[3].pause()
		c.list[4].pause()
		c.works(100)
		c.list[3].wake()
		c.list[4].wake()
	}

	// An election would leave the outcome of a removal unknown, so the remaining nodes get a long timeout first.
	for _, m := range c.list {
		m.Kill()
	}
	c.args = calm
	for _, m := range c.list[1:] {
		m.start()
	}
	c.works(100)
	c.leader().qserver("cluster", "remove", c.list[0].name)
	c.works(100)
	c.verify()
}

// TestClusterLog: while one server is away and large messages come and go, the log that is kept for it stays small, and it gets a copy when it is back.
func TestClusterLog(t *testing.T) {
	testmode.NeedFull(t)
	t.Parallel()
	c := startMembers(t, append(calm, "-ulim", "16MiB", "-ulog-keep", "16MiB")...)
	away := c.followers()[0]
	away.Kill()
	leader := c.leader()
	w, err := harness.Dial(leader.Addr)
	if err != nil {
		t.Fatal(err)
	}
	defer w.Close()
	body := strings.Repeat("0123456789abcdef", 1<<16)
	count, limit := 400, int64(200<<20)
	for i := range count {
		fmt.Fprintf(w, "set jobs 0 0 %d\r\n%s\r\nget jobs\r\ndelete jobs\r\n", len(body), body)
		if answer, err := w.Line(); answer != "STORED" {
			t.Fatal(answer, err)
		}
		if got, _, _, err := w.Value(); got != body {
			t.Fatalf("message %d has %d bytes: %v", i, len(got), err)
		}
		if answer, err := w.Line(); answer != "DELETED" {
			t.Fatal(answer, err)
		}
	}
	c.await("the log is cut", func() error {
		size := int64(0)
		err := filepath.WalkDir(leader.Dir, func(_ string, d os.DirEntry, err error) error {
			if err == nil && !d.IsDir() {
				if info, err := d.Info(); err == nil {
					size += info.Size()
				}
			}
			return nil
		})
		if err == nil && size > limit {
			err = fmt.Errorf("the leader's folder has %d bytes, want at most %d", size, limit)
		}
		return err
	})
	away.start()
	c.follows(away)
	if !strings.Contains(away.Output(), "snapshot received from the leader") {
		t.Error("the server that was away got no copy")
	}
}
