package cluster_test

import (
	"os"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/testdisk"
	"qserver/storage"
	"qserver/storage/datadir"
)

// TestLeaderThatCannotReadItsTreeYields checks that an empty node gets its snapshot from the next leader. The old one
// must stay up, because the two are the only voters meanwhile.
func TestLeaderThatCannotReadItsTreeYields(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 3, storage.SyncEnqueue, *seed)
		leader, follower, _ := g.roles()
		_, store := leader.now()
		g.require(store.Checkpoint(t.Context()))
		follower.loseData()

		const wholeFile = 1 << 30
		metaBytes := 2 * int64(os.Getpagesize())
		heal := testdisk.FailMappedReads(t, datadir.TreePath(leader.dir), metaBytes, wholeFile)
		defer heal()

		follower.start()
		for begin := time.Now(); g.leader() == leader; time.Sleep(10 * time.Millisecond) {
			if time.Since(begin) > 30*time.Second {
				t.Fatal("the leader does not yield")
			}
		}
		heal() // a follower would exit at its next checkpoints

		if got := g.logged(`level=WARN msg="cannot create a snapshot for a follower"`); got != 1 {
			t.Errorf("the leader has warned %d times, want once", got)
		}
		g.whole()
		g.agree()
	})
}
