//go:build e2e

package clients

import (
	"fmt"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
)

// TestMasterAndSlaveInOnePool: clients and proxies that are given master and slave spread queues over them, and fail over from one to the other. Half of
// their enqueues are refused, visibly; nothing is accepted by both, and what was accepted is there once.
func TestMasterAndSlaveInOnePool(t *testing.T) {
	t.Parallel()
	admin := harness.FreeAddress(t)
	master := harness.StartNode(t, "-sid", "1", "-admin", admin)
	slave := harness.StartNode(t, "-sid", "2", "-mhost", "127.0.0.1", "-mport", harness.PortOf(admin))
	const queues = 20
	stored := 0
	count := func(t *testing.T, set func(queue string) string) (refused int) {
		for i := range 2 * queues {
			switch got := set(fmt.Sprintf("tag%d", i%queues)); {
			case got == "stored" || got == "STORED":
				stored++
			case strings.HasPrefix(got, "failed: ") || strings.HasPrefix(got, "SERVER_ERROR "):
				refused++
			default:
				t.Errorf("a set was answered %q, want stored or an error", got)
			}
		}
		return refused
	}
	masterDies := func(t *testing.T, set func(queue string) string) {
		before := stored
		if refused := count(t, set); refused == 0 || stored == before {
			t.Errorf("%d stored, %d refused, want some of both", stored-before, refused)
		}
		master.Kill()
		down := stored
		count(t, set)
		if stored != down {
			t.Errorf("%d were stored while the master was dead", stored-down)
		}
		master.Start()
		harness.Eventually(t, "a set after the master is back", func() bool { // the client tries it again
			count(t, set)
			return stored > down
		})
	}
	t.Run("PHP", func(t *testing.T) {
		w := startAsker(t, harness.NeedPHP(t), "testdata/hashing.php", master.Port(), slave.Port())
		masterDies(t, func(queue string) string { return w.ask("set %s x", queue) })
	})
	t.Run("twemproxy that ejects", func(t *testing.T) {
		p := startTwemproxy(t, master, slave, "auto_eject_hosts: true", "server_retry_timeout: 100", "server_failure_limit: 1")
		c := harness.MustDial(t, p.address())
		masterDies(t, func(queue string) string { return c.Ask("set {" + queue + "} 0 0 1\r\nx\r\n") })
	})

	total := func(n *harness.Process) (items int) {
		for i := range queues {
			items += max(n.Stat(fmt.Sprintf("tag%d_items", i)), 0)
		}
		return items
	}
	if got := total(master); got != stored {
		t.Errorf("the master has %d messages, want the %d that were stored", got, stored)
	}
	harness.Eventually(t, "the slave has as many messages as its master", func() bool { return total(slave) == stored })
}
