//go:build e2e

package compat

import (
	"encoding/json"
	"strings"
	"syscall"
	"testing"

	"qserver/e2e/support/harness"
)

// limitToFormat4 starts s with the previous release, and with the flag that keeps it from accepting format 5.
func (s *server) limitToFormat4(t *testing.T) *server {
	s.Args = append(s.Args, "-max-format", "4")
	return s.start(previousBinary(t))
}

// liftLimit starts a stopped server of limitToFormat4 with this version, and without that flag.
func (s *server) liftLimit(t *testing.T) {
	s.Args = s.Args[:len(s.Args)-2]
	s.start(harness.Binary(t))
}

// awaitOpenBatch tries to open a batch until the reply contains text.
func (s *server) awaitOpenBatch(text string) {
	s.T.Helper()
	harness.Eventually(s.T, text, func() bool {
		return strings.Contains(s.talk("add reports/callback=first 0 0 1\r\nx"), text)
	})
}

// reportsNoHeldFormat checks that a command calls the data format held back on none of the servers.
func reportsNoHeldFormat(t *testing.T, command string, servers ...*server) {
	t.Helper()
	for _, s := range servers {
		if out, _ := run(t, harness.Binary(t), command, "-admin", s.HTTP); strings.Contains(out, " held ") {
			t.Errorf("qserver %s reports a held format: %s", command, out)
		}
	}
}

func TestChainedSlaveHoldsBackFormat5(t *testing.T) {
	parallel(t)
	old, binary := previousBinary(t), harness.Binary(t)
	slaveOf := func(master *server, sid string) *server {
		return newServer(t, t.TempDir(), "-sid", sid, "-mhost", "127.0.0.1", "-mport", master.HTTPPort())
	}
	master := newServer(t, t.TempDir(), "-sid", "1").start(old)
	middle := slaveOf(master, "2").limitToFormat4(t)
	middle.awaitLog(`msg="following the master"`)
	last := slaveOf(middle, "3").limitToFormat4(t)
	last.awaitLog(`msg="following the master"`)

	middle.stop(syscall.SIGTERM)
	master.restart(binary)
	master.awaitOpenBatch("held back by slave 2 (disconnected)")
	middle.liftLimit(t)
	master.awaitOpenBatch("held back by slave 2 (it or one of its slaves has an older version")
	reportsNoHeldFormat(t, "status", master, middle)

	last.stop(syscall.SIGTERM)
	last.liftLimit(t)
	master.awaitOpenBatch("STORED")
	awaitFormat(t, 5, master, middle, last)

	late := slaveOf(middle, "4")
	late.Program = []string{old}
	late.Args = append(late.Args, "-max-format", "4")
	late.Launch()
	late.awaitLog("the master uses data format 5")
}

func TestOldNodeHoldsBackFormat5(t *testing.T) {
	parallel(t)
	old, binary, dir := previousBinary(t), harness.Binary(t), t.TempDir()
	addresses := harness.NewCluster(t, 3).Peers
	nodes := newCluster(t, dir, addresses)
	nodes[0].start(binary)
	nodes[1].start(binary)
	last := nodes[2].limitToFormat4(t)
	awaitLeader(t, binary, nodes)
	awaitFormat(t, 4, nodes...)
	reportsNoHeldFormat(t, "cluster", nodes...)

	harness.Eventually(t, "a refusal by an upgraded leader", func() bool {
		var status struct{ Role string }
		if _, body := last.request("GET /api/v1/cluster"); json.Unmarshal(body, &status) == nil && status.Role == "leader" {
			last.restart(old)
		}
		out, _ := run(t, binary, "set", "api", "group_rate=5", "-admin", last.HTTP)
		return strings.Contains(out, "held back by "+addresses[2]+" (-max-format 4)")
	})

	last.stop(syscall.SIGTERM)
	nodes[0].awaitOpenBatch("held back by " + addresses[2] + " (unreachable)")
	last.liftLimit(t)
	nodes[0].awaitOpenBatch("STORED")
	awaitFormat(t, 5, nodes...)
	keptOwnData(t, dir)
}
