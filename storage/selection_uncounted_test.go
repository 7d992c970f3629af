package storage_test

import (
	"errors"
	"testing"
	"time"

	"qserver/e2e/support/testmode"
	"qserver/storage"
	"qserver/storage/queue"
)

// selectForDelete counts the ready messages that match f, and returns the request that deletes them.
func (k *keyTest) selectForDelete(f storage.MessageFilter, want int64) storage.ActionRequest {
	k.Helper()
	n, token, err := k.s.SelectMessages(k.Context(), q, storage.Ready, f)
	k.ok(err)
	if n != want {
		k.Fatalf("%+v selects %d messages, want %d", f, n, want)
	}
	return storage.ActionRequest{Queue: "q", Do: storage.Delete, Filter: f, Expect: -1, Selection: token}
}

func (k *keyTest) retrySoon(job storage.Pick) {
	k.Helper()
	k.ok(k.c.Fail(q, job, storage.Failure{How: queue.RetryAfterDelay, Delay: time.Second}), k.c.Commit())
}

func TestSelectionOfWaitingSparesJobThatWasRunning(t *testing.T) {
	inEveryPlace(t, func(k *keyTest) {
		k.setOld("abc")
		running := k.lease()
		r := k.selectForDelete(storage.MessageFilter{AndDelayed: true}, 2)

		k.retrySoon(running)
		id := k.startSlowly(r)
		k.settle()
		k.wantAfterAction(id, "old-a")
	})
}

func TestSelectionTooLargeToStoreSparesUncountedAfterFailover(t *testing.T) {
	if testmode.Reduced() {
		t.Skip("it needs 50,001 messages: set QSERVER_TEST_FULL=1, and run without -race")
	}
	withKeys(t, func(k *keyTest) {
		const n = 50_001
		k.setOld("ab")
		failsBefore, failsAfter := k.lease(), k.lease()
		putMany(k.T, k.s, "q", n, 1)
		r := k.selectForDelete(storage.MessageFilter{AndDelayed: true}, n)

		k.retrySoon(failsBefore)
		r.Rate = 2500
		a, err := k.s.StartAction(k.Context(), r)
		k.ok(err)
		k.retrySoon(failsAfter)

		keyPlaces["promoted"](k)
		k.wantAfterAction(a.ID, "old-a old-b")
	})
}

func TestSelectionEndsWithFailover(t *testing.T) {
	withKeys(t, func(k *keyTest) {
		k.setOld("a")
		buryFirst(k.T, k.c, "why")
		r := selectAll(k.T, k.s, storage.Dead, 1)

		k.ok(k.s.StepDown(testMaster), k.s.Promote())
		if _, err := k.s.StartAction(k.Context(), r); !errors.Is(err, storage.ErrBadAction) {
			k.Errorf("a delete with a selection of an earlier term: got %v, want %v", err, storage.ErrBadAction)
		}
	})
}

func TestSelectionForPurgeCountsUncommittedJobs(t *testing.T) {
	withKeys(t, func(k *keyTest) {
		k.setOld("a")
		k.set("b", "staged")
		k.selectForDelete(liveFilter, 2)
	})
}

func TestSelectionTooLargeToListRefusesGrowth(t *testing.T) {
	withKeys(t, func(k *keyTest) {
		k.setOld("ab")
		k.retrySoon(k.lease())
		r := k.selectForDelete(storage.MessageFilter{AndDelayed: true, Retrying: true}, 1)
		storage.DropSelectionList(k.s)

		k.retrySoon(k.lease())
		_, err := k.s.StartAction(k.Context(), r)
		if _, changed := errors.AsType[*storage.ChangedError](err); !changed {
			k.Errorf("a delete of 2 messages after a count of 1: got %v, want a ChangedError", err)
		}
	})
}

func TestSelectionTooLargeToListSparesJobThatWasRunning(t *testing.T) {
	inEveryPlace(t, func(k *keyTest) {
		k.setOld("abcd")
		running := k.lease()
		r := k.selectForDelete(storage.MessageFilter{AndDelayed: true}, 3)
		storage.DropSelectionList(k.s)

		id := k.startSlowly(r)
		k.retrySoon(running)
		k.settle()
		k.wantAfterAction(id, "old-a")
	})
}

func TestSelectionOfLiveGroupSparesJobsThatJoinIt(t *testing.T) {
	for _, f := range []storage.MessageFilter{{Live: true, GroupName: "g"}, {Live: true, IDs: []uint64{1, 2, 3, 4, 5}}} {
		withKeys(t, func(k *keyTest) {
			put := func(body string) {
				k.try(storage.PutRequest{Group: "g", Body: []byte(body)}, nil)
				k.ok(k.c.Commit())
			}
			put("redriven")
			buryFirst(k.T, k.c, "why")
			put("counted")
			r := k.selectForDelete(f, 1)

			carryOut(k.T, k.s, storage.ActionRequest{Queue: "q", State: storage.Dead, Expect: 1})
			put("later")
			k.wantAfterAction(k.startSlowly(r), "redriven later")
		})
	}
}

func TestSelectionOfLiveRetriesSparesLaterFailure(t *testing.T) {
	withKeys(t, func(k *keyTest) {
		k.setOld("ab")
		k.retrySoon(k.lease())
		r := k.selectForDelete(storage.MessageFilter{Live: true, Retrying: true}, 1)

		k.retrySoon(k.lease())
		k.wantAfterAction(k.startSlowly(r), "old-b")
	})
}
