package server_test

import (
	"net/http"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"qserver/e2e/support/harness"
	"qserver/internal/apitypes"
	"qserver/replication"
	"qserver/storage/datadir"
	"qserver/storage/queue"
)

// awaitMaster waits until the host has become a master.
func (h *host) awaitMaster() {
	h.t.Helper()
	awaitText(h.t, h.Server, replication.StatusPath, `"role":"master"`)
	h.wantMaster()
}

// awaitPairProblem waits until the host reports a problem with this cause, and checks its status and its metrics.
func (h *host) awaitPairProblem(cause, warning string) {
	h.t.Helper()
	harness.Eventually(h.t, "server "+h.sid+" reports "+cause, func() bool {
		var summary struct{ Problems []apitypes.Problem }
		must(h.t, askServer(h.t, h.Server, http.MethodGet, "/api/v1/summary", &summary))
		return slices.ContainsFunc(summary.Problems, func(p apitypes.Problem) bool { return p.Kind == "pair" && p.Cause == cause })
	})
	awaitText(h.t, h.Server, "/api/v1/status", warning)
	awaitText(h.t, h.Server, "/metrics", `qserver_pair_problem{cause="`+cause+`"} 1`)
}

func TestSwapByRunFiles(t *testing.T) {
	t.Parallel()
	t.Run("the slave's first", func(t *testing.T) {
		master, slave := startPair(t)
		stopSlave(master, slave)
		slave.start().wantSlaveOf(master)
		master.Stop()
		master.start("-mhost", slave.address)

		slave.awaitMaster()
		awaitFollowing(t, master.Server)
	})
	t.Run("the master's first", func(t *testing.T) {
		master, slave := startPair(t)
		master.Stop()
		master.start("-mhost", slave.address)
		for _, h := range []*host{master, slave} {
			h.awaitPairProblem("no_master", "there is no master")
		}

		slave.Stop()
		slave.start().wantMaster()
	})
	t.Run("the slave lacks a job", func(t *testing.T) {
		master, slave := startPair(t)
		slave.Stop()
		must(t, master.enqueue("second"))
		master.Stop()
		master.start("-mhost", slave.address)

		slave.start().awaitMaster()
		client := connect(t, slave.Server)
		consume(t, client, "first")
		consume(t, client, "second")
	})
}

func TestStrandedJobsAreReportedOnBoth(t *testing.T) {
	first, second := startPair(t)
	stopSlave(first, second)
	must(t, first.enqueue("only on the first"))
	link, cut := startLink(t, first.address)
	cut()
	second.start("-mhost", link).forcePromotion()
	first.awaitSlaveOf(second)
	for _, h := range []*host{first, second} {
		h.awaitPairProblem("stranded", "may have jobs that")
	}
}

func TestLatestPromotionWins(t *testing.T) {
	master, slave := startPair(t)
	for range 3 {
		slave.forcePromotion()
		master.awaitSlaveOf(slave)
		master, slave = slave, master
		master.wantMaster()
	}
}

func TestMasterYieldsToSlaveThatItNoLongerRetains(t *testing.T) {
	master, slave := startPair(t)
	master.Stop()
	must(t, os.Remove(datadir.SlavesPath(master.dir)))
	slave.forcePromotion()

	master.start().wantSlaveOf(slave)
}

func TestCopyLeavesItsPair(t *testing.T) {
	first, second := startPair(t)
	must(t, switchOver(t, first.Server, second.Server))
	awaitFollowing(t, first.Server)
	first.Stop()
	second.Stop()
	copies := []*host{first.copy(), second.copy()}

	second.start("-mhost", first.address)
	for _, h := range copies {
		h.start().wantMaster()
		var status struct{ Slaves []any }
		must(t, askServer(t, h.Server, http.MethodGet, replication.StatusPath, &status))
		file, err := os.ReadFile(datadir.PartnersPath(h.dir))
		if len(status.Slaves) > 0 || err != nil || strings.Contains(string(file), "addresses") {
			t.Errorf("the copy of server %s has the slaves %v and the partners %s (%v), want none", h.sid, status.Slaves, file, err)
		}
	}

	second.Stop()
	second.start("-mhost", first.address).wantMaster()
	first.start().wantSlaveOf(second)
}

func TestMoveOrNewPortKeepsTheRole(t *testing.T) {
	first, second := startPair(t)
	must(t, switchOver(t, first.Server, second.Server))

	first.Stop()
	first.dir = first.copy().dir
	first.start().wantSlaveOf(second)

	first.Stop()
	first.address = harness.FreeAddress(t)
	first.start().wantSlaveOf(second)
}

func TestRejoinedCopyFollows(t *testing.T) {
	master, slave := startPair(t)
	master.Stop()
	slave.forcePromotion()

	moved := master.copy()
	runCommand(t, "rejoin", moved.dir, slave.address)
	moved.start().wantSlaveOf(slave)
}

func TestEmptiedPartnerIsReportedOnBoth(t *testing.T) {
	master, slave := startPair(t)
	slave.Stop()
	slave.dir = t.TempDir()
	slave.start()

	for _, h := range []*host{master, slave} {
		h.awaitPairProblem("two_masters", "there are two masters")
		h.wantMaster()
	}
}

func TestFailoverChangesTheSlavesIPAddress(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("only Linux has the address 127.0.0.2 by default")
	}
	t.Parallel()
	master, slave := newHost(t, "1").start(), newHost(t, "2")
	port := harness.PortOf(slave.address)
	slave.address = "127.0.0.2:" + port
	awaitFollowing(t, slave.start("-mhost", master.address, "-admin-hosts", "localhost").Server)
	slave.Stop()
	master.Stop()

	slave.address = "localhost:" + port
	slave.start().wantMaster()
	master.start().wantSlaveOf(slave)
}

// Once the log is too short for checksums, only the epochs keep a snapshot from replacing the loser's jobs.
func TestEpochsShowTheRecordsOfAnEarlierPromotion(t *testing.T) {
	first, second := startPair(t)
	stopSlave(first, second)
	for range 20 {
		must(t, first.enqueue("only on the first"))
	}
	first.Stop()
	second.start().wantMaster()
	first.start().wantSlaveOf(second)
	first.forcePromotion()
	second.awaitSlaveOf(first)

	statusOf := func(h *host) (epochs []queue.Epoch, lsn uint64) {
		var status struct {
			LSN    uint64
			Epochs []apitypes.Epoch
		}
		must(t, askServer(t, h.Server, http.MethodGet, replication.StatusPath, &status))
		for _, epoch := range status.Epochs {
			epochs = append(epochs, queue.Epoch{Number: epoch.Number, LSN: epoch.LSN})
		}
		return epochs, status.LSN
	}
	winner, _ := statusOf(first)
	loser, lsn := statusOf(second)
	if _, got := replication.OwnRecords(winner, loser, lsn); got != loser[0].LSN-1 {
		t.Errorf("the epochs %v and %v agree up to record %d, want %d", winner, loser, got, loser[0].LSN-1)
	}
}

func TestSlaveWhoseOldConnectionLingersIsNoCopy(t *testing.T) {
	master, slave := startPair(t)
	slave.Stop()

	// The master cannot tell a twin from the connection of a host that has crashed.
	twin := slave.copy().follow(master.address)
	var stopping sync.WaitGroup
	defer stopping.Wait()
	stopping.Go(func() { time.Sleep(1500 * time.Millisecond); twin.Stop() })
	slave.start().wantSlaveOf(master)
}
