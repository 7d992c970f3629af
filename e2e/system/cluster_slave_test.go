//go:build e2e

package system

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
)

// TestClusterSlave has a slave in another place follow a cluster, whichever of its servers is there.
func TestClusterSlave(t *testing.T) {
	t.Parallel()
	c := startMembers(t, calm...)
	var hosts []string
	for _, m := range c.list {
		hosts = append(hosts, m.admin)
	}
	slave := harness.NewNode(t, filepath.Join(t.TempDir(), "slave"), harness.FreeAddress(t), "-admin", harness.FreeAddress(t),
		"-sid", "9", "-mhost", strings.Join(hosts, ","), "-repl-secret-file", c.secret)
	slave.Start()
	last := 0
	for _, m := range c.list {
		enqueueRange(t, c.leader().Addr, "jobs", last+1, last+100)
		last += 100
		m.Kill()
		enqueueRange(t, c.leader().Addr, "jobs", last+1, last+100)
		last += 100
		c.await("the slave has all", func() error {
			if n := slave.Stat("jobs_items"); n != last {
				return fmt.Errorf("it has %d of %d", n, last)
			}
			return nil
		})
		m.start()
		c.healthy()
	}

	awaitListedOnce := func(state string) {
		c.await("only the slave's last node lists it", func() error {
			var states []string
			for _, m := range c.list {
				status, err := askReplication(m.admin)
				if err != nil {
					return err
				}
				for _, s := range status.Slaves {
					states = append(states, s.State)
				}
			}
			if len(states) != 1 || states[0] != state {
				return fmt.Errorf("the nodes list it as %q, want one %q", states, state)
			}
			return nil
		})
	}
	awaitListedOnce("following")
	slave.Kill()
	awaitListedOnce("gone")
}
