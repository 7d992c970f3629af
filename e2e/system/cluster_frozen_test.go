//go:build e2e

package system

import (
	"testing"

	"qserver/e2e/support/harness"
)

// A stopped follower's sockets stay open, so the leader never sees its workers disconnect.
func TestClusterFrozenFollowerReleasesJobs(t *testing.T) {
	t.Parallel()
	c := startFragile(t, "0s")
	leader, frozen, other := c.leader(), c.followers()[0], c.followers()[1]
	worker, bystander := frozen.holdJob("jobs", ""), other.holdJob("others", "")
	frozen.pause()
	worker.Close()
	harness.Eventually(t, "the job to be released", func() bool { return leader.State(t, "jobs").Reserved == 0 })
	harness.MustDial(t, leader.Addr).WantTaken("jobs", "job") // one counted attempt would have made it a dead letter
	bystander.Do("delete others\r\n", "DELETED")
	frozen.wake()
	c.whole()
}

// The leader counts an attempt that a follower forwarded over HTTP once it has seen that the follower survived the response.
func TestClusterCountsForwardedHTTPLease(t *testing.T) {
	t.Parallel()
	c := startFragile(t, "0s")
	follower := c.followers()[0]
	follower.API(t, "POST queues/jobs/messages", map[string]any{"body": "job"})
	// On a stalled machine, the lease can expire before that check. The job is then ready again.
	harness.Eventually(t, "an expired lease to make a dead letter", func() bool {
		follower.API(t, "POST queues/jobs/take", map[string]any{"lease": "1s"})
		return follower.State(t, "jobs").Dead == 1
	})
}
