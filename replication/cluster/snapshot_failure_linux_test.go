package cluster_test

import (
	"os"
	"syscall"
	"testing"
	"testing/synctest"

	"qserver/internal/testsupport/testdisk"
	"qserver/storage"
	"qserver/storage/folder"
)

// TestLeaderThatCannotReadItsTreeStops checks that an empty node gets its snapshot from the next leader.
func TestLeaderThatCannotReadItsTreeStops(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 3, storage.SyncEnqueue, *seed)
		leader, follower, _ := g.roles()
		_, store := leader.now()
		g.require(store.Checkpoint(t.Context()))
		follower.loseData()

		const wholeFile = 1 << 30
		metaBytes := 2 * int64(os.Getpagesize())
		heal := testdisk.FailMappedReads(t, folder.TreePath(leader.dir), metaBytes, wholeFile)
		defer heal()

		follower.start()
		leader.awaitDiskFailure(syscall.EIO)

		leader.start()
		g.agree()
	})
}
