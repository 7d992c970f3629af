//go:build e2e

package system

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

// These tests follow "Changing addresses" in docs/cluster.md.

// stoppedWithOneBehind returns a cluster of killed nodes, of which only a and b have the last confirmed job.
func stoppedWithOneBehind(t *testing.T, args ...string) (c *members, a, b, behind *member) {
	t.Helper()
	c = startMembers(t, args...)
	a = c.leader()
	others := slices.DeleteFunc(slices.Clone(c.list), func(m *member) bool { return m == a })
	b, behind = others[0], others[1]
	a.confirm("job-on-three")
	behind.Kill()
	a.confirm("job-on-two")
	b.Kill() // that job may be only in its Raft log
	a.Kill()
	return c, a, b, behind
}

// confirm enqueues a job through this node, and repeats that if an election interrupts it.
func (m *member) confirm(job string) {
	m.T.Helper()
	m.c.await("the job is confirmed", func() error {
		_, err := harness.Run(m.T, "put", "-admin", m.admin, "jobs", job)
		return err
	})
}

func (c *members) wantNewAddressesAndAllJobs() {
	c.t.Helper()
	c.healthy()
	c.await("qserver cluster succeeds with the new addresses", func() error {
		out, err := harness.Run(c.t, "cluster", "-admin", c.list[0].admin)
		if slices.ContainsFunc(c.list, func(m *member) bool { return !strings.Contains(out, m.name) }) {
			return fmt.Errorf("%s%v", out, err)
		}
		return err
	})
	for _, m := range c.list {
		m.confirm("new")
	}
	c.await("the confirmed jobs are there", func() error {
		out, err := harness.Run(c.t, "peek", "-admin", c.list[0].admin, "jobs")
		if !strings.Contains(out, "job-on-three") || !strings.Contains(out, "job-on-two") {
			return fmt.Errorf("%s%v", out, err)
		}
		return nil
	})
}

func TestClusterElectsNodeAtNewAddress(t *testing.T) {
	t.Parallel()
	for name, move := range map[string]func(a, b *member){
		"one moves": func(a, _ *member) { a.name = harness.FreeAddress(a.T) },
		"two move":  func(a, b *member) { a.name, b.name = harness.FreeAddress(a.T), harness.FreeAddress(a.T) },
		"two get host names": func(a, b *member) {
			a.name, b.name = "localhost:"+harness.PortOf(a.name), "localhost:"+harness.PortOf(b.name)
		},
		"two swap": func(a, b *member) { a.name, b.name = b.name, a.name },
	} {
		t.Run(name, func(t *testing.T) {
			if name != "two swap" {
				testmode.NeedFull(t)
			}
			t.Parallel()
			c, a, b, behind := stoppedWithOneBehind(t)
			move(a, b)
			a.start()
			behind.start()
			c.leader() // only a can win
			b.start()
			c.wantNewAddressesAndAllJobs()
		})
	}
}

func TestClusterRemovesLostNodeWhoseAddressWasTaken(t *testing.T) {
	t.Parallel()
	c, a, lost, behind := stoppedWithOneBehind(t, calm...)
	a.name, c.list = lost.name, []*member{a, behind}
	a.start()
	behind.start()
	if out, ok := a.Line("a member's address has changed"); !ok {
		t.Fatal(out)
	}
	if out, _ := harness.Run(t, "cluster", "-admin", a.admin); !strings.Contains(out, "another member now has its address") {
		t.Errorf("qserver cluster printed:\n%s", out)
	}
	a.qserver("cluster", "remove", lost.name)
	c.wantNewAddressesAndAllJobs()
}

func TestClusterRecoversAtNewAddresses(t *testing.T) {
	t.Parallel()
	for name, move := range map[string]func(a, b, behind *member){
		"three move": func(a, b, behind *member) {
			// Among equals, the first address would found the new cluster.
			free := []string{harness.FreeAddress(a.T), harness.FreeAddress(a.T), harness.FreeAddress(a.T)}
			slices.Sort(free)
			behind.name, a.name, b.name = free[0], free[1], free[2]
		},
		"two move":     func(_, b, behind *member) { b.name, behind.name = harness.FreeAddress(b.T), harness.FreeAddress(b.T) },
		"three rotate": func(a, b, behind *member) { a.name, b.name, behind.name = b.name, behind.name, a.name },
	} {
		t.Run(name, func(t *testing.T) {
			if name != "three move" {
				testmode.NeedFull(t)
			}
			t.Parallel()
			c, a, b, behind := stoppedWithOneBehind(t)
			move(a, b, behind)
			for _, m := range c.list {
				m.start()
			}
			for _, m := range c.list {
				if name == "two move" {
					break // these may elect a leader; the procedure must work either way
				}
				c.await("the command and the log name the procedure", func() error {
					const section = "Changing addresses"
					out, err := harness.Run(t, "cluster", "-admin", m.admin)
					if strings.Count(out, "it now runs at") != 3 || strings.Contains(out, "start it again") ||
						!strings.Contains(harness.ErrText(err), section) || !strings.Contains(m.Output(), section) {
						return fmt.Errorf("%s%v", out, err)
					}
					return nil
				})
			}
			for _, m := range c.list {
				m.Stop()
			}
			// After a tie this is b, whose store may lack the last job.
			newest := slices.MaxFunc([]*member{behind, b, a}, func(x, y *member) int { return slices.Compare(x.lastEntry(), y.lastEntry()) })
			harness.MustRun(t, "cluster", "recover", newest.Dir)
			for _, m := range c.list {
				if m != newest {
					m.wipe()
				}
				m.start()
			}
			c.wantNewAddressesAndAllJobs()
		})
	}
}

// lastEntry returns the term and the entry that qserver cluster recover -look prints.
func (m *member) lastEntry() []int {
	m.T.Helper()
	_, out, _ := strings.Cut(harness.MustRun(m.T, "cluster", "recover", "-look", m.Dir), "ends with ")
	var term, entry int
	if _, err := fmt.Sscanf(out, "entry %d of term %d", &entry, &term); err != nil {
		m.T.Fatalf("%q: %v", out, err)
	}
	return []int{term, entry}
}

// A copy lacks what the original has confirmed since, so it must not get the original's vote.
func TestClusterRefusesCopyOfRunningNode(t *testing.T) {
	testmode.NeedFull(t)
	t.Parallel()
	c := startMembers(t)
	original := c.followers()[0]
	original.Stop()
	twin := c.add(harness.FreeAddress(t), harness.FreeAddress(t), harness.FreeAddress(t), nil)
	if err := os.CopyFS(twin.Dir, os.DirFS(original.Dir)); err != nil {
		t.Fatal(err)
	}
	original.start()
	c.healthy()
	c.leader().confirm("job-on-three")
	known := harness.Cluster{SecretFile: c.secret, Peers: []string{c.list[0].name, c.list[1].name, c.list[2].name, twin.name}}
	twin.Args = append(known.Flags(twin.name, "-admin", twin.admin, "-drain", "0s"), c.args...)
	twin.Launch()
	harness.Eventually(t, "one of the two exits", func() bool { return !twin.Running() || !original.Running() })
	if twin.Running() { // an original that stalls counts as stopped
		original, twin = twin, original
	}
	marker := filepath.Join(twin.Dir, "cluster", "refused")
	wantRefused := func() {
		t.Helper()
		twin.WantExit(1)
		if out := twin.Output(); !strings.Contains(out, "found running at "+original.name) || !strings.Contains(out, marker) {
			t.Fatalf("the copy printed:\n%s", out)
		}
	}
	wantRefused()
	c.list = slices.DeleteFunc(c.list, func(m *member) bool { return m == twin })
	c.await("the leader reports the copy", func() error {
		leader := c.leader()
		report := "was started at " + twin.name
		if out, err := harness.Run(t, "cluster", "-admin", leader.admin); err != nil || !strings.Contains(out, report) {
			return fmt.Errorf("qserver cluster printed: %s%v", out, err)
		}
		var summary struct{ Problems []struct{ Text string } }
		if err := leader.GetJSON("/api/v1/summary", &summary); err != nil || !strings.Contains(fmt.Sprint(summary), report) {
			return fmt.Errorf("its problems are %v (%v)", summary, err)
		}
		if !strings.Contains(leader.Output(), "a copy of a member was refused") {
			return errors.New("its log does not")
		}
		return nil
	})

	original.Kill()
	c.list = slices.DeleteFunc(c.list, func(m *member) bool { return m == original })
	c.leader().confirm("job-on-two")
	twin.Launch()
	wantRefused()
	harness.MustRun(t, "check", twin.Dir)
	twin.lastEntry() // it can still be recovered

	if err := os.Remove(marker); err != nil {
		t.Fatal(err)
	}
	c.list = append(c.list, twin)
	twin.start()
	c.wantNewAddressesAndAllJobs()
}
