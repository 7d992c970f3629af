package cluster_test

import (
	"errors"
	"os"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/faultfs"
	"qserver/replication/cluster"
	"qserver/storage"
	"qserver/storage/datadir"
)

// failAlways fails every operation of one kind on the named file with err.
func (m *member) failAlways(kind faultfs.Kind, name string, err error) {
	m.fs.Inject(func(op faultfs.Op) error {
		if op.Kind == kind && op.Name == name {
			return err
		}
		return nil
	})
}

// awaitDiskFailure checks that m stops with ErrDisk because of cause, and that it does not blame its data.
func (m *member) awaitDiskFailure(cause error) {
	t := m.g.t
	t.Helper()

	select {
	case <-m.done:
	case <-time.After(time.Minute):
		t.Fatalf("%s keeps running after %q", m.at, cause)
	}

	if !errors.Is(m.ended, cluster.ErrDisk) || !errors.Is(m.ended, cause) || errors.Is(m.ended, storage.ErrCorrupt) {
		t.Errorf("%s has ended with %q, want %q because of %q", m.at, m.ended, cluster.ErrDisk, cause)
	}
}

// TestIOErrorInSnapshotMetadataStopsNode checks that only the node with the failing disk stops, and that the cluster is
// whole again after its restart.
func TestIOErrorInSnapshotMetadataStopsNode(t *testing.T) {
	for name, provoke := range map[string]func(leader, follower *member) (faulty *member){
		"the leader reads it": func(leader, follower *member) *member {
			follower.loseData()
			leader.failAlways(faultfs.Read, "/cluster/snapshot", syscall.EIO)
			follower.start()
			return leader
		},
		"the receiver saves it": func(_, follower *member) *member {
			follower.loseData()
			follower.failAlways(faultfs.Sync, "/cluster/snapshot.tmp", syscall.EIO)
			follower.start()
			return follower
		},
		"a local snapshot saves it": func(leader, _ *member) *member {
			leader.failAlways(faultfs.Sync, "/cluster/snapshot.tmp", syscall.EIO)
			node, _ := leader.now()
			_ = node.CompactLog()
			return leader
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := newGroup(t, 3, storage.SyncEnqueue, *seed)
				leader, follower, _ := g.roles()

				faulty := provoke(leader, follower)
				faulty.awaitDiskFailure(syscall.EIO)

				faulty.fs.Inject(nil)
				faulty.start()
				g.agree()
			})
		})
	}
}

// TestUnwritableIncomingTreeStopsReceiver also checks that the leader only warns of its peer's failure.
func TestUnwritableIncomingTreeStopsReceiver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 3, storage.SyncEnqueue, *seed)
		_, follower, _ := g.roles()
		follower.loseData()

		// The tree is on the real disk. Block its path once the store is open, because opening clears that directory.
		mend := cut(g, follower.links(true, true))
		follower.start()
		time.Sleep(time.Second)
		g.require(os.MkdirAll(storage.IncomingPart(follower.dir), 0o700))
		mend()

		follower.awaitDiskFailure(syscall.EISDIR)
		time.Sleep(time.Second)
		if got := g.logged(`level=WARN msg="cannot send a snapshot to a follower"`); got != 1 {
			t.Errorf("the leader has warned %d times, want once", got)
		}

		g.require(os.RemoveAll(storage.IncomingPart(follower.dir)))
		follower.start()
		g.agree()
	})
}

func TestSnapshotOnFullDiskWarnsOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 3, storage.SyncEnqueue, *seed)
		_, follower, _ := g.roles()
		follower.loseData()
		follower.failAlways(faultfs.Sync, "/cluster/snapshot.tmp", syscall.ENOSPC)
		follower.start()

		for begin := time.Now(); g.logged("failed to finalize snapshot") < 3; time.Sleep(10 * time.Millisecond) {
			if time.Since(begin) > time.Minute {
				t.Fatal("the snapshot is not retried")
			}
		}
		if got := g.logged(`level=WARN msg="cannot save a snapshot"`); got != 1 {
			t.Errorf("the receiver has warned %d times, want once", got)
		}

		follower.fs.Inject(nil)
		g.agree()
	})
}

func TestStatusNamesLeaderThatCannotCreateSnapshot(t *testing.T) {
	for cause, provoke := range map[syscall.Errno]func(leader *member) (mend func()){
		syscall.ENOTDIR: func(leader *member) func() {
			outgoing := datadir.OutgoingPath(leader.dir)
			leader.g.require(os.RemoveAll(outgoing))
			leader.g.require(os.WriteFile(outgoing, nil, 0o600))
			return func() { leader.g.require(os.Remove(outgoing)) }
		},
		syscall.ENOMEM: func(leader *member) func() {
			leader.failAlways(faultfs.Read, "/cluster/snapshot", syscall.ENOMEM)
			return func() { leader.fs.Inject(nil) }
		},
	} {
		t.Run(cause.Error(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := newGroup(t, 3, storage.SyncEnqueue, *seed)
				leader, follower, bystander := g.roles()
				follower.loseData()
				mend := provoke(leader)
				follower.start()
				time.Sleep(25 * time.Second)

				got := bystander.sees(follower)
				want := "the leader " + leader.at + " cannot create a snapshot"
				if !strings.HasPrefix(got.Error, want) || !strings.Contains(got.Error, cause.Error()) {
					t.Errorf("the follower has the error %q, want %q because of %q", got.Error, want, cause)
				}
				if !got.SnapshotFailed {
					t.Error("the follower does not have SnapshotFailed")
				}
				if !strings.Contains(got.Advice, leader.at) {
					t.Errorf("the advice is %q, want it to name %s", got.Advice, leader.at)
				}
				if got := leader.sees(bystander); got.Error != "" {
					t.Errorf("the other follower has the error %q, want none", got.Error)
				}

				mend()
				g.whole()
				g.settle() // the stores agree a moment before the follower counts as caught up
				if _, err := bystander.check(); err != nil {
					t.Errorf("the check fails with %q after the repair, want success", err)
				}
			})
		})
	}
}
