package storage_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"qserver/storage"
	"qserver/storage/queue"
	"qserver/storage/settings"
)

// moveDueRows brings the tree up to date, with the due messages in its ready lane.
func moveDueRows(t *testing.T, s *storage.Store) {
	t.Helper()
	_, err := s.Messages(context.Background(), q, storage.Ready, storage.MessageFilter{}, "", 1)
	noErrors(t, err)
}

// A retry comes due, its row is rewritten in the ready lane, and it expires while only the tree has it. The slave has applied the same
// records without a pause, so its row is still in the delayed lane.
func TestExpiredRetryLeavesNoRow(t *testing.T) {
	for name, position := range map[string]settings.Position{"keep": settings.PositionKeep, "back": settings.PositionBack} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				dir, slaveDir, o := t.TempDir(), t.TempDir(), storage.Options{RetainAll: true}
				s := open(t, dir, o)
				c := s.NewSession()
				putReq(t, c, "q", storage.PutRequest{Body: []byte("retry"), Expire: time.Now().Add(time.Minute)})
				for _, delay := range []time.Duration{time.Second, 0} {
					reserve(t, c, storage.ReserveOptions{})
					e := queue.Report{Cause: queue.CauseFailed, Retry: queue.RetryAfterDelay, Delay: delay, Position: position, Error: []byte("no")}
					noErrors(t, c.End(q, storage.Pick{}, e), c.Commit())
					time.Sleep(2 * time.Second)
					moveDueRows(t, s)
					position = settings.PositionKeep
				}
				put(t, c, "q", "next")
				c.Close()
				noErrors(t, s.Close())

				s = open(t, dir, o)
				slave, err := storage.OpenPassive(slaveDir, storage.Options{Master: testMaster, SegmentBytes: 1 << 20, MinFreeDisk: 1})
				noErrors(t, err)
				ship(t, s, slave, 1<<20)
				noErrors(t, slave.Checkpoint(t.Context()))
				pass(2 * time.Minute)
				ship(t, s, slave, 1<<20)
				noErrors(t, s.Close(), slave.Close())
				for _, dir := range []string{dir, slaveDir} {
					wantChecked(t, dir, map[string]int64{"q": 1}, -1)
					s := open(t, dir, o)
					noErrors(t, s.Promote())
					time.Sleep(2 * time.Second)
					if got := drain(t, s, "q"); !slices.Equal(got, []string{"next"}) {
						t.Errorf("got %q, want the next job", got)
					}
					wantCounts(t, s, "q", 0, 0, 0)
				}
			})
		})
	}
}

// A job that a worker holds when an action starts is not among those that the operator has confirmed.
func TestActionSparesJobsThatGoToTheBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := open(t, t.TempDir(), storage.Options{})
		c := s.NewSession()
		defer c.Close()
		for i := range 21 {
			put(t, c, "q", fmt.Sprint(i))
		}
		reserve(t, c, storage.ReserveOptions{})
		started, err := s.StartAction(t.Context(), storage.ActionRequest{Queue: "q", Do: storage.Delete, State: storage.Ready, Expect: 20, Rate: 10})
		noErrors(t, err)
		time.Sleep(time.Second)
		noErrors(t, c.End(q, storage.Pick{}, toBack), c.Commit())
		moveDueRows(t, s)
		time.Sleep(5 * time.Second)
		if a, _ := s.ActionByID(started.ID); !a.Ended || a.Done != 20 {
			t.Errorf("the action has deleted %d of 20 messages (ended: %v)", a.Done, a.Ended)
		}
		if got := drain(t, s, "q"); !slices.Equal(got, []string{"0"}) {
			t.Errorf("got %q, want the job that was reserved", got)
		}
	})
}
