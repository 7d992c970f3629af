package cluster_test

import (
	"errors"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/faultfs"
	"qserver/replication/cluster"
	"qserver/storage"
)

// failNth fails the operation with this number, from 0, among those of one kind under prefix. The result reports
// whether that has happened.
func (m *member) failNth(n int, kind faultfs.Kind, prefix string) (failed func() bool) {
	var seen atomic.Int64
	m.fs.Inject(func(op faultfs.Op) error {
		if op.Kind == kind && strings.HasPrefix(op.Name, prefix) && seen.Add(1) == int64(n)+1 {
			return syscall.EIO
		}
		return nil
	})
	return func() bool { return seen.Load() > int64(n) }
}

// restartAfterIOError checks that m has stopped with an I/O error that casts no doubt on its data, and starts it again.
func (m *member) restartAfterIOError() {
	t := m.g.t
	t.Helper()

	select {
	case <-m.done:
	case <-time.After(10 * time.Second):
		t.Fatalf("%s keeps running after an I/O error", m.at)
	}

	blamesData := errors.Is(m.ended, cluster.ErrDiverged) || errors.Is(m.ended, storage.ErrCorrupt)
	if !errors.Is(m.ended, syscall.EIO) || blamesData {
		t.Errorf("%s has ended with %q, want only an I/O error", m.at, m.ended)
	}

	m.fs.Inject(nil)
	m.start()
}

// TestFailedLogReadStopsNode fails each read of a restarting follower's Raft log in turn: in its replay, in Raft's
// start, and when Raft and the store apply its entries.
func TestFailedLogReadStopsNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 3, storage.SyncEnqueue, *seed)
		g.agree()
		g.store("job")
		g.agree()

		follower := g.follower()
		for n := 0; !t.Failed(); n++ {
			follower.end(false)
			failed := follower.failNth(n, faultfs.Read, "/cluster/log/")
			follower.start()
			time.Sleep(2 * time.Second)

			if !failed() {
				follower.fs.Inject(nil)
				break
			}
			follower.restartAfterIOError()
			g.agree()
		}
	})
}

// TestLeaderThatCannotReadItsLogStops checks that a follower gets the unreadable entry from another node.
func TestLeaderThatCannotReadItsLogStops(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 3, storage.SyncEnqueue, *seed)
		g.agree()
		behind := g.follower()
		behind.end(false)
		g.store("job")

		// After a restart, the entry is only on disk.
		for _, m := range g.all {
			if m != behind {
				m.end(false)
				m.start()
			}
		}
		leader := g.leader()
		time.Sleep(time.Second)

		leader.failNth(0, faultfs.Read, "/cluster/log/")
		behind.start()
		leader.restartAfterIOError()
		g.agree()
	})
}

// TestFounderSurvivesFailedVote checks that the node with a new cluster's only data does not count as corrupt.
func TestFounderSurvivesFailedVote(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const writesOfNewFile = 2
		g := newGroup(t, 1, storage.SyncEnqueue, *seed, func(m *member) {
			var writes atomic.Int64
			m.fs.Inject(func(op faultfs.Op) error {
				isVote := op.Kind == faultfs.Write && strings.HasPrefix(op.Name, "/cluster/votes")
				if isVote && writes.Add(1) > writesOfNewFile {
					return syscall.EIO
				}
				return nil
			})
		})

		g.all[0].restartAfterIOError()
		g.store("job")
	})
}
