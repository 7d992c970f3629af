package cluster_test

import (
	"testing"
	"testing/synctest"
	"time"

	"qserver/storage"
)

// Both followers last heard of the leader at the same moment. If both then stand for election, the vote splits.
func TestFailoversRarelySplitTheVote(t *testing.T) {
	const failovers, timeout, campaign = 20, 10 * time.Second, "pre-vote successful"
	split := 0
	for range failovers {
		synctest.Test(t, func(t *testing.T) {
			g := newGroup(t, 3, storage.SyncAlways, 1, func(m *member) { m.timeout = timeout })
			time.Sleep(6 * timeout)
			g.agree()
			old, before := g.leader(), g.logged(campaign)
			var toFollowers []link
			for _, to := range g.all {
				toFollowers = append(toFollowers, link{old.at, to.at})
				for _, from := range g.all {
					g.wires.limit(10<<20, link{from.at, to.at}) // adds latency, so that no request overtakes the other node's timer
				}
			}
			deliverHeartbeats := cut(g, toFollowers)
			time.Sleep(timeout / 2)
			deliverHeartbeats()
			synctest.Wait()
			old.end(true)
			if time.Sleep(3 * timeout / 2); g.logged(campaign) != before+1 {
				split++
			}
		})
	}
	if split > failovers/2 {
		t.Errorf("%d of %d elections did not have exactly one candidate", split, failovers)
	}
}
