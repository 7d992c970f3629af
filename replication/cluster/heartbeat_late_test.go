package cluster_test

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/testmode"
	"qserver/storage"
)

// A node that has missed a term gets the old leader's heartbeat while it stores its vote for the next one. It must not fall back to the old
// term, where it would confirm writes that the new leader overwrites.
func TestLateHeartbeatUndoesNoVote(t *testing.T) {
	for i := range testmode.Size(6, 2) {
		late := time.Duration(i) * 1500 * time.Microsecond // the vote takes four fsyncs of 2 ms
		t.Run(late.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { lateHeartbeat(t, late) })
		})
	}
}

func lateHeartbeat(t *testing.T, late time.Duration) {
	g := newGroup(t, 3, storage.SyncAlways, 1, withTimeout(300*time.Millisecond))
	g.agree()
	time.Sleep(11 * time.Second)
	voter := g.leader()
	voter.end(true)
	old := g.leader()
	next := g.all[slices.IndexFunc(g.all, func(m *member) bool { return m != voter && m != old })]
	g.store("before")
	deliverHeartbeat := cut(g, []link{{old.at, voter.at}, {voter.at, old.at}})
	voter.start()
	time.Sleep(time.Second)
	voter.slowDisk(diskSpeed{latency: 2 * time.Millisecond})

	// The last response of next is delayed, so that old still leads when next campaigns.
	const campaign = "pre-vote successful"
	before := g.logged(campaign)
	deliverResponse := cut(g, []link{{next.at, old.at}})
	time.Sleep(170 * time.Millisecond)
	cut(g, []link{{old.at, next.at}})
	deliverResponse()
	time.Sleep(time.Millisecond)
	cut(g, []link{{next.at, old.at}})
	for begin := time.Now(); g.logged(campaign) == before; time.Sleep(time.Millisecond) {
		if time.Since(begin) > time.Minute {
			t.Fatal("no node campaigns")
		}
	}
	time.Sleep(time.Millisecond / 2)
	cut(g, []link{{next.at, voter.at}})
	time.Sleep(late)
	deliverHeartbeat()
	time.Sleep(150 * time.Millisecond)

	confirmed := []string{"before"}
	if node, store := old.now(); node != nil && node.Leads() && node.Confirmed() {
		c := store.NewSession()
		for i := range 10 {
			body := fmt.Sprint("job", i)
			if _, err := c.Enqueue(queueName(0), storage.PutRequest{Body: []byte(body)}); err != nil || c.Commit() != nil {
				break
			}
			confirmed = append(confirmed, body)
		}
		c.Close()
	}
	g.heal()
	time.Sleep(30 * time.Second)
	_, store := g.leader().now()
	have := bodiesIn(t, store)
	for _, body := range confirmed {
		if !slices.Contains(have, body) {
			t.Errorf("the confirmed job %s is lost", body)
		}
	}
	g.agree()
}
