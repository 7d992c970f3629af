//go:build e2e

package system

import (
	"strings"
	"testing"
	"time"

	"qserver/e2e/support/harness"
)

// TestMinSlaves: what is STORED is on the slave, at any rate, when the master is killed the moment after.
func TestMinSlaves(t *testing.T) {
	t.Parallel()
	master, slave, masterAdmin, slaveAdmin := masterAndSlave(t, "-min-slaves", "1", "-min-slaves-mode", "refuse", "-min-slaves-timeout", "5s")
	harness.Eventually(t, "repl_min_slaves_state on", func() bool {
		return strings.Contains(master.Talk(t, "stats\r\nquit\r\n"), "STAT repl_min_slaves_state on\r\n")
	})
	begin := time.Now()
	enqueueRange(t, master.Addr, "jobs", 1, 300)
	t.Logf("an enqueue that waits for a slave takes %v", time.Since(begin)/300)
	master.Kill()
	harness.MustRun(t, "promote", "-force", "-admin", slaveAdmin)

	// Alone it refuses; with the old master as its slave it goes on.
	c := harness.MustDial(t, slave.Addr)
	if got := c.Ask("set jobs 0 0 1\r\nx\r\n"); !strings.HasPrefix(got, "SERVER_ERROR too few slaves") {
		t.Errorf("a set without slaves is answered %q", got)
	}
	master.Args = append(master.Args, "-mhost", "127.0.0.1", "-mport", harness.PortOf(slaveAdmin))
	harness.MustRun(t, "rejoin", master.Dir, slaveAdmin)
	master.Start()
	follows(t, masterAdmin, slaveAdmin)
	harness.Eventually(t, "a set with a slave again", func() bool { return c.Ask("set jobs 0 0 3\r\n301\r\n") == "STORED" })
	wantRange(t, drainQueue(t, slave.Addr, "jobs"), 1, 301)
}
