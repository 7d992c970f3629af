package storage_test

import (
	"context"
	"errors"
	"fmt"
	"math"
	"testing"
	"testing/synctest"
	"time"

	"qserver/storage"
	"qserver/storage/settings"
)

// Whatever its leader did with messages that a follower had only in its tree, the follower can lead while a checkpoint is writing.
func TestFollowerLeadsWithoutWritingItsTree(t *testing.T) {
	for name, request := range map[string]storage.PutRequest{"plain": {}, "ordered": {Group: "g", GroupLimit: settings.GroupOrdered}} {
		t.Run(name, func(t *testing.T) {
			check := func(errs ...error) {
				t.Helper()
				if err := errors.Join(errs...); err != nil {
					t.Fatal(err)
				}
			}
			follower := &modelReplica{dir: t.TempDir()}
			o := storage.Options{Consensus: &fakeConsensus{}, SegmentBytes: 1 << 20, MinFreeDisk: 1, Sync: storage.SyncAlways}
			follower.s = open(t, follower.dir, o)
			leader := lead(t, &fakeConsensus{committed: follower.add}, o)
			setting(t, leader, "q", "max_deliveries", "5")
			c := leader.NewSession()
			defer c.Close()
			picks := make(map[string]storage.Pick)
			for _, body := range []string{"delayed", "counted", "replaced", "deleted"} {
				r := request
				if r.Body = []byte(body); r.Group != "" {
					r.Group = body
				}
				putReq(t, c, "q", r)
				picks[body] = storage.Pick{Receipt: reserve(t, c, storage.ReserveOptions{}).Receipt}
			}
			check(c.Release(q, picks["deleted"], time.Hour), c.Commit(), follower.deliver(math.MaxInt), follower.s.Close())
			follower.s = open(t, follower.dir, o) // all messages are cold

			check(leader.Checkpoint(t.Context())) // Move searches the tree
			_, err := storage.Move(leader, storage.Delayed, "q", "", nil, 1)
			check(err, c.Release(q, picks["delayed"], time.Hour), c.Fail(q, picks["counted"], storage.Failure{Text: []byte("no")}),
				c.ReplaceBody(q, picks["replaced"].Receipt, []byte("new"), 0, time.Time{}), c.Commit(), follower.deliver(math.MaxInt))
			check(storage.WhileTreeIsWritten(follower.s, follower.s.Promote), storage.CheckIndex(follower.s))

			worker := follower.s.NewSession()
			defer worker.Close()
			attempts := make(map[string]uint32)
			for range 2 {
				d := reserve(t, worker, storage.ReserveOptions{})
				attempts[string(d.Body)] = d.Deliveries
			}
			st, _ := follower.s.Queue(q)
			if fmt.Sprint(attempts) != "map[counted:1 new:0]" || st.Ready != 0 || st.Delayed != 1 {
				t.Errorf("attempts %v, with %d ready and %d delayed", attempts, st.Ready, st.Delayed)
			}
		})
	}
}

func TestFollowerMovesADelayedRowThatIsReplaced(t *testing.T) {
	synctest.Test(t, testFollowerMovesADelayedRowThatIsReplaced)
}

func testFollowerMovesADelayedRowThatIsReplaced(t *testing.T) {
	follower := &modelReplica{dir: t.TempDir()}
	o := storage.Options{Consensus: &fakeConsensus{}, SegmentBytes: 1 << 20, MinFreeDisk: 1}
	var err error
	follower.s, err = storage.OpenPassive(follower.dir, o) // nothing comes due there
	noErrors(t, err)
	defer follower.s.Close()
	leader := lead(t, &fakeConsensus{committed: follower.add}, o)
	c := leader.NewSession()
	defer c.Close()
	putReq(t, c, "q", storage.PutRequest{Key: "k", Delay: 200 * time.Millisecond})
	noErrors(t, follower.deliver(math.MaxInt), follower.s.Checkpoint(t.Context()))
	waitFor(t, "the job to come due", func() bool { _, ok, _ := c.Peek(q); return ok })
	putReq(t, c, "q", storage.PutRequest{Key: "k"})
	noErrors(t, follower.deliver(math.MaxInt))
	if page, err := follower.s.Messages(context.Background(), q, storage.Ready, storage.MessageFilter{}, "", 10); len(page.Messages) != 1 || err != nil {
		t.Errorf("the follower lists %d ready messages, %v", len(page.Messages), err)
	}
}
