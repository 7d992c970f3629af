package cluster

import (
	"errors"
	"os"
	"testing"

	"github.com/hashicorp/raft"

	"qserver/e2e/support/faultfs"
	"qserver/e2e/support/testdisk"
	"qserver/storage/datadir"
)

// SetLogFull makes the node's disk count as full until its next entry.
func (n *Node) SetLogFull() { n.raftLog.full.Store(true) }

// Raft changes its membership even if StoreLogs fails, so the log must store such a change or fail for good.
func TestMembershipChangeOnFullDisk(t *testing.T) {
	for _, leads := range []bool{true, false} {
		fs := faultfs.New()
		l := openTestLog(t, fs, &leads)
		defer l.close()
		next := uint64(1)
		for ; l.StoreLog(&raft.Log{Index: next, Term: 1, Data: testRun(make([]byte, 100), 1)}) == nil; next++ {
			l.awaitSynced(next)
			fs.SetSpace(0)
		}
		if err := l.StoreLog(&raft.Log{Index: next, Term: 1, Type: raft.LogConfiguration, Data: make([]byte, 500)}); err != nil {
			t.Errorf("records left no space for a membership change: %v", err)
		}
		large := &raft.Log{Index: next + 1, Term: 2, Type: raft.LogConfiguration, Data: make([]byte, 1<<20)}
		if !leads { // a new leader replaces the change
			large.Index, large.Type = next, raft.LogNoop
			if err := l.DeleteRange(next, next); err != nil {
				t.Fatal(err)
			}
		}
		if err := l.StoreLog(large); err == nil || l.ulog.Err() == nil {
			t.Errorf("leader: %v: got %v, and the log has not failed", leads, err)
		}
	}
}

func TestSetAsideKeepsSpaceForASnapshot(t *testing.T) {
	dir, resize := testdisk.Small(t, 3<<20)
	setAside := func() error {
		if err := os.WriteFile(datadir.TreePath(dir), make([]byte, 1<<20), 0o600); err != nil {
			t.Fatal(err)
		}
		_, err := SetAside(dir)
		return err
	}
	first, second := setAside(), setAside()
	if _, err := os.Stat(datadir.TreePath(dir)); second == nil || err != nil {
		t.Errorf("the second call must fail and leave the tree: got %v, %v", second, err)
	}
	resize(8 << 20)
	if err := errors.Join(first, setAside()); err != nil {
		t.Error(err)
	}
}
