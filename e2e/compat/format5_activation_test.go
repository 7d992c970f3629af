//go:build e2e

package compat

import (
	"encoding/json"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"qserver/internal/testsupport/harness"
)

// The round trips show that data without batches and group_rate stays readable for older releases.

// format4Release is the last release that cannot read format 5.
const format4Release = "3196d80d"

// awaitOpenBatch tries to open a batch until the reply contains text.
func (s *server) awaitOpenBatch(text string) {
	s.T.Helper()
	harness.Eventually(s.T, text, func() bool {
		return strings.Contains(s.talk("add reports/callback=first 0 0 1\r\nx"), text)
	})
}

// format4ReleaseRefuses checks that the release calls the data newer in each of the commands.
func format4ReleaseRefuses(t *testing.T, commands ...[]string) {
	t.Helper()
	for _, args := range commands {
		if out, code := run(t, releaseBinary(t, format4Release), args...); code != 65 || !strings.Contains(out, newer) {
			t.Errorf("qserver %q: got exit %d, want 65 and %q: %s", args, code, newer, out)
		}
	}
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

func TestOldReleaseRefusesFormat5(t *testing.T) {
	parallel(t)
	binary, backup := harness.Binary(t), filepath.Join(t.TempDir(), "backup")
	s := newServer(t, recordedDir(t, format4Release, "stopped")).start(binary)
	stopAndTry := func(signal syscall.Signal) {
		s.stop(signal)
		before := mustRun(t, binary, "ulog", s.Dir)
		format4ReleaseRefuses(t, []string{"check", s.Dir}, []string{"defrag", s.Dir}, s.Flags())
		if after := mustRun(t, binary, "ulog", s.Dir); after != before {
			t.Errorf("after %v, the release has changed the records from\n%s\nto\n%s", signal, before, after)
		}
	}

	mustRun(t, binary, "set", "api", "group_rate=5", "-admin", s.HTTP)
	stopAndTry(syscall.SIGKILL)

	// Its repair does not decode records, so before a checkpoint it may find nothing wrong. It must keep them.
	run(t, releaseBinary(t, format4Release), "repair", s.Dir)
	format4ReleaseRefuses(t, s.Flags())
	s.start(binary).shows("settings", "group_rate")
	awaitFormat(t, 5, s)

	s.awaitOpenBatch("STORED")
	mustRun(t, binary, "backup", backup, "-admin", s.HTTP)
	stopAndTry(syscall.SIGTERM)
	format4ReleaseRefuses(t, []string{"repair", s.Dir}, []string{"check", backup}, []string{"restore", backup, t.TempDir()})
}

func TestChainedSlaveHoldsBackFormat5(t *testing.T) {
	parallel(t)
	old, binary := releaseBinary(t, format4Release), harness.Binary(t)
	slaveOf := func(master *server, sid string) *server {
		return newServer(t, t.TempDir(), "-sid", sid, "-mhost", "127.0.0.1", "-mport", master.HTTPPort())
	}
	master := newServer(t, t.TempDir(), "-sid", "1").start(old)
	middle := slaveOf(master, "2").start(old)
	middle.awaitLog(`msg="following the master"`)
	last := slaveOf(middle, "3").start(old)
	last.awaitLog(`msg="following the master"`)

	middle.stop(syscall.SIGTERM)
	master.restart(binary)
	master.awaitOpenBatch("held back by slave 2 (disconnected)")
	middle.start(binary)
	master.awaitOpenBatch("held back by slave 2 (it or one of its slaves has an older version")
	reportsNoHeldFormat(t, "status", master, middle)

	last.restart(binary)
	master.awaitOpenBatch("STORED")
	awaitFormat(t, 5, master, middle, last)
	last.stop(syscall.SIGKILL)
	format4ReleaseRefuses(t, last.Flags())

	late := slaveOf(middle, "4")
	late.Program = []string{old}
	late.Launch()
	late.awaitLog("the master uses data format 5")
}

func TestOldNodeHoldsBackFormat5(t *testing.T) {
	parallel(t)
	old, binary, dir := releaseBinary(t, format4Release), harness.Binary(t), t.TempDir()
	addresses := harness.NewCluster(t, 3).Peers
	nodes := newCluster(t, dir, addresses)
	nodes[0].start(binary)
	nodes[1].start(binary)
	last := nodes[2].start(old)
	awaitLeader(t, binary, nodes)
	awaitFormat(t, 4, nodes...)
	reportsNoHeldFormat(t, "cluster", nodes...)

	harness.Eventually(t, "a refusal by an upgraded leader", func() bool {
		var status struct{ Role string }
		if _, body := last.request("GET /api/v1/cluster"); json.Unmarshal(body, &status) == nil && status.Role == "leader" {
			last.restart(old)
		}
		out, _ := run(t, binary, "set", "api", "group_rate=5", "-admin", last.HTTP)
		return strings.Contains(out, "held back by "+addresses[2]+" (older version)")
	})

	last.stop(syscall.SIGTERM)
	nodes[0].awaitOpenBatch("held back by " + addresses[2] + " (unreachable)")
	last.start(binary)
	nodes[0].awaitOpenBatch("STORED")
	awaitFormat(t, 5, nodes...)

	last.stop(syscall.SIGKILL)
	format4ReleaseRefuses(t, last.Flags())
	keptOwnData(t, dir)
}
