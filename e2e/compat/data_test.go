//go:build e2e

package compat

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/bradfitz/gomemcache/memcache"

	"qserver/e2e/support/golden"
	"qserver/e2e/support/harness"
)

// backupFlags gives a server the command "backup", which restores its snapshot into dir.
func backupFlags(t *testing.T, dir string) []string {
	return []string{"-cmd", filepath.Dir(tempFile(t, "backup", fmt.Sprintf("#!/bin/sh\ncp \"$1\" '%s/tree'\n", dir)))}
}

func recordData(t *testing.T, release string) {
	binary := releaseBinary(t, release)
	dirs := map[string]string{"master": t.TempDir(), "slave": t.TempDir(), "backup": t.TempDir()}
	master := newServer(t, dirs["master"], append(backupFlags(t, dirs["backup"]), "-sid", "1")...).start(binary)
	slave := newSlave(t, dirs["slave"], master).start(binary)
	fill(t, master, release)
	master.mustRequest("POST /rpc/synchronize?command=backup")
	awaitSameRecords(t, master, slave)
	slave.stop(syscall.SIGTERM)
	master.stop(syscall.SIGTERM)

	for name, signal := range map[string]syscall.Signal{"stopped": syscall.SIGTERM, "killed": syscall.SIGKILL} {
		dirs[name] = t.TempDir()
		s := newServer(t, dirs[name]).start(binary)
		fill(t, s, release)
		s.stop(signal)
	}
	for name, dir := range dirs {
		recordDir(t, release, name, dir)
	}
}

// opensWhole checks that dir has all recorded content, and keeps a new message across a crash.
func opensWhole(t *testing.T, dir, release string) { startsWhole(t, newServer(t, dir), release) }

// survivorOpensWhole is opensWhole after qserver cluster recover.
func survivorOpensWhole(t *testing.T, dir, release string) {
	backupOpensWhole(t, dir, release, ownData)
}

func backupOpensWhole(t *testing.T, dir, release string, from origin) {
	s := newServer(t, dir)
	s.origin, s.batchesAborted = from, true
	startsWhole(t, s, release)
}

func startsWhole(t *testing.T, s *server, release string) {
	binary, dir := harness.Binary(t), s.Dir
	mustRun(t, binary, "check", dir)
	s.start(binary)
	must(t, s.client().Set(&memcache.Item{Key: "new", Value: []byte("after the upgrade")}))
	s.stop(syscall.SIGKILL)
	s.start(binary)
	consume(t, s, release)
	take(t, s.client(), "new", []byte("after the upgrade"))
	s.stop(syscall.SIGTERM)
	mustRun(t, binary, "check", dir)
}

func TestDataOpensWhole(t *testing.T) {
	parallel(t)
	forEach(t, releases, func(t *testing.T, release string) {
		if *golden.Update {
			recordData(t, release)
		}
		forEach(t, []string{"stopped", "killed"}, func(t *testing.T, name string) {
			opensWhole(t, recordedDir(t, release, name), release)
		})
		t.Run("defragmented", func(t *testing.T) {
			dir := recordedDir(t, release, "killed")
			mustRun(t, harness.Binary(t), "defrag", dir)
			opensWhole(t, dir, release)
		})
		t.Run("log printed", func(t *testing.T) {
			out := mustRun(t, harness.Binary(t), "ulog", "-json", recordedDir(t, release, "killed"))
			if !strings.Contains(out, "log.saved") {
				t.Errorf("qserver ulog shows no record of the queue log.saved: %.1000s", out)
			}
		})
		t.Run("backup", func(t *testing.T) { backupOpensWhole(t, recordedDir(t, release, "backup"), release, fromSnapshot) })
		t.Run("slave promoted", func(t *testing.T) {
			lostMaster := newServer(t, t.TempDir())
			slave := newSlave(t, recordedDir(t, release, "slave"), lostMaster).start(harness.Binary(t))
			mustRun(t, harness.Binary(t), "promote", "-force", "-admin", slave.HTTP)
			slave.batchesAborted = true
			consume(t, slave, release)
		})
		t.Run("slave resumes", func(t *testing.T) {
			master := newServer(t, recordedDir(t, release, "master"), "-sid", "1").start(harness.Binary(t))
			slave := newSlave(t, recordedDir(t, release, "slave"), master).start(harness.Binary(t))
			must(t, master.client().Set(&memcache.Item{Key: "new"}))
			awaitSameRecords(t, master, slave)
			consume(t, master, release)
			awaitSameRecords(t, master, slave)
		})
	})
}

// A promotion leaves an epoch, a gap in the receipts and a role that overrides -mhost.
func TestPromotedSlaveOpensWhole(t *testing.T) {
	parallel(t)
	inTurn(t, recentReleases, func(t *testing.T, release string) {
		lostMaster := newServer(t, t.TempDir())
		lostMaster.HTTP = recordedAddresses(t)[0] // the role applies only to the -mhost and -mport that it was set with
		if *golden.Update {
			s := newSlave(t, recordedDir(t, release, "slave"), lostMaster).start(releaseBinary(t, release))
			mustRun(t, releaseBinary(t, release), "promote", "-force", "-admin", s.HTTP)
			s.stop(syscall.SIGKILL)
			recordDir(t, release, "promoted", s.Dir)
		}
		s := newSlave(t, recordedDir(t, release, "promoted"), lostMaster)
		s.batchesAborted = release != "ddae2e30" // the only release with batches whose promotion keeps them open
		startsWhole(t, s, release)
	})
}

var recordedAddressesInUse sync.Mutex

// inTurn is forEach for tests that use recordedAddresses. As parallel tests, they would take every slot only to wait for each other.
func inTurn(t *testing.T, names []string, test func(t *testing.T, name string)) {
	for _, name := range names {
		t.Run(name, func(t *testing.T) { test(t, name) })
	}
}

// recordedAddresses reserves the addresses of the recorded clusters until the end of the test. They are fixed, because Raft stores them.
func recordedAddresses(t *testing.T) []string {
	recordedAddressesInUse.Lock()
	t.Cleanup(recordedAddressesInUse.Unlock)
	addresses := []string{"127.0.0.1:17351", "127.0.0.1:17352", "127.0.0.1:17353"}
	for _, address := range addresses {
		harness.Eventually(t, address+" to be free", func() bool { return isFree(address) })
	}
	return addresses
}

func recordCluster(t *testing.T, release string) {
	binary, dir := releaseBinary(t, release), t.TempDir()
	nodes := startCluster(t, binary, dir, recordedAddresses(t))
	fill(t, awaitLeader(t, binary, nodes), release)
	awaitSameRecords(t, nodes...)
	nodes[0].stop(syscall.SIGTERM)
	nodes[1].stop(syscall.SIGKILL)
	nodes[2].stop(syscall.SIGKILL)
	recordDir(t, release, "cluster", dir)
}

func TestClusterDataOpensWhole(t *testing.T) {
	parallel(t)
	inTurn(t, releases[1:], func(t *testing.T, release string) {
		if *golden.Update {
			t.Run("record", func(t *testing.T) { recordCluster(t, release) })
		}
		t.Run("restart", func(t *testing.T) {
			dir := recordedDir(t, release, "cluster")
			nodes := startCluster(t, harness.Binary(t), dir, recordedAddresses(t))
			consume(t, nodes[0], release)
			awaitSameRecords(t, nodes...)
			keptOwnData(t, dir)
		})
		t.Run("recover", func(t *testing.T) {
			dir := filepath.Join(recordedDir(t, release, "cluster"), "1")
			mustRun(t, harness.Binary(t), "cluster", "recover", dir)
			survivorOpensWhole(t, dir, release)
		})
	})
}

// keptOwnData fails if a node of the cluster in dir has replaced its data with a snapshot, which would hide that it can't read it.
func keptOwnData(t *testing.T, dir string) {
	t.Helper()
	if aside, _ := filepath.Glob(filepath.Join(dir, "*", "aside*")); len(aside) > 0 {
		t.Errorf("data was set aside: %s", aside)
	}
}

// refused checks that a command exits with 65 and gives the reason.
func refused(t *testing.T, reason string, args ...string) {
	t.Helper()
	if out, code := run(t, harness.Binary(t), args...); code != 65 || !strings.Contains(out, reason) {
		t.Errorf("qserver %q: got exit %d, want 65 and %q: %s", args, code, reason, out)
	}
}

func TestLostLogIsNotABackup(t *testing.T) {
	parallel(t)
	forEach(t, releases, func(t *testing.T, release string) {
		dir := recordedDir(t, release, "stopped")
		log := filepath.Join(dir, "ulog")
		lose := func() {
			must(t, os.RemoveAll(log))
			if release == firstRelease { // without the directory it is the same as a backup
				must(t, os.Mkdir(log, 0o700))
			}
		}
		lose()
		refused(t, "is missing", "check", dir)
		refused(t, "is missing", newServer(t, dir).Flags()...)
		lose()
		mustRun(t, harness.Binary(t), "repair", dir)
		s := newServer(t, dir)
		s.batchesAborted = true
		startsWhole(t, s, release)
	})
}

func TestRepairKeepsBackupWhole(t *testing.T) {
	parallel(t)
	forEach(t, releases, func(t *testing.T, release string) {
		dir := recordedDir(t, release, "backup")
		mustRun(t, harness.Binary(t), "repair", dir)
		backupOpensWhole(t, dir, release, fromSnapshot)
	})
}

func TestPreviousReleaseOpensNewData(t *testing.T) {
	parallel(t)
	old := previousBinary(t)
	for _, signal := range []syscall.Signal{syscall.SIGKILL, syscall.SIGTERM} {
		s := newServer(t, t.TempDir()).start(harness.Binary(t))
		fill(t, s, previous)
		s.stop(signal)
		mustRun(t, old, "check", s.Dir)
		consume(t, newServer(t, s.Dir).start(old), previous)
	}
}
