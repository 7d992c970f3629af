//go:build e2e

package compat

import (
	"slices"
	"syscall"
	"testing"
	"time"

	"qserver/e2e/support/harness"
)

// An upgraded node waits for acks, both as the follower of an old leader and as the leader of old followers.
func TestDrainInMixedCluster(t *testing.T) {
	parallel(t)
	old, binary := previousBinary(t), harness.Binary(t)
	addresses := harness.NewCluster(t, 3).Peers
	nodes := newCluster(t, t.TempDir(), addresses)
	for _, n := range nodes {
		n.Args = append(n.Args, "-drain", "10m")
	}
	upgraded := nodes[0]
	nodes[1].start(old)
	nodes[2].start(old)
	for _, tt := range []struct{ leader, worker int }{{1, 0}, {0, 1}} {
		upgraded.start(binary)
		harness.Eventually(t, "a leadership transfer", func() bool {
			run(t, binary, "cluster", "lead", addresses[tt.leader], "-admin", upgraded.HTTP)
			return slices.Index(nodes, awaitLeader(t, binary, nodes)) == tt.leader
		})
		worker := harness.MustDial(t, nodes[tt.worker].Addr)
		worker.Do("set q 0 0 3\r\njob\r\n", "STORED")
		worker.WantTaken("q", "job")
		upgraded.Signal(syscall.SIGTERM)
		time.Sleep(500 * time.Millisecond) // the job
		worker.Do("delete q\r\n", "DELETED")
		upgraded.WantExit(0)
	}
}
