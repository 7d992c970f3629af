package storage_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/testmode"
	"qserver/storage"
	"qserver/storage/queue"
)

// setOld enqueues a job for each letter of keys.
func (k *keyTest) setOld(keys string) {
	for _, key := range keys {
		k.set(string(key), "old-"+string(key))
	}
	k.ok(k.c.Commit())
}

// startSlowly starts an action that handles one message now, and then one per minute.
func (k *keyTest) startSlowly(r storage.ActionRequest) string {
	k.Helper()
	r.Queue, r.Rate = "q", 1.0/60
	a, err := k.s.StartAction(k.Context(), r)
	k.ok(err)
	synctest.Wait()
	return a.ID
}

// wantAfterAction lets the action end, and compares the bodies of the ready messages.
func (k *keyTest) wantAfterAction(id, want string) storage.Action {
	k.Helper()
	k.ok(k.c.Commit(), k.s.Checkpoint(k.Context()))
	time.Sleep(10 * time.Minute)
	left, _ := list(k.T, k.s, storage.Ready, storage.MessageFilter{}, 10)
	var bodies []string
	for _, m := range left {
		bodies = append(bodies, string(m.Body))
	}
	a, _ := k.s.ActionByID(id)
	if got := strings.Join(bodies, " "); got != want || !a.Ended || a.Error != "" {
		k.Errorf("%q is left after %+v, want %q", got, a, want)
	}
	return a
}

func TestDeleteSparesUpdates(t *testing.T) {
	inEveryPlace(t, func(k *keyTest) {
		k.setOld("abcdef")
		id := k.startSlowly(storage.ActionRequest{Do: storage.Delete, Expect: 6})
		k.set("e", "new-e")
		k.settle()
		k.set("f", "new-f")
		k.set("e", "newer-e")
		if a := k.wantAfterAction(id, "newer-e new-f"); a.Done != 4 || a.Failed != 2 {
			k.Errorf("got %+v, want 4 done and 2 failed", a)
		}
	})
}

func TestUpdateKeepsItsPlaceOutsideDelete(t *testing.T) {
	withKeys(t, func(k *keyTest) {
		k.setOld("abcd")
		k.set("e", "e")
		k.set("f", "f")
		id := k.startSlowly(storage.ActionRequest{Do: storage.Delete, Expect: -1, Filter: storage.MessageFilter{Text: "old"}})
		k.set("c", "bold-c")
		k.set("e", "new-e")
		k.set("d", "new-d")
		k.wantAfterAction(id, "new-d new-e f bold-c")
		if _, err := k.s.StartAction(k.Context(), storage.ActionRequest{Queue: "q", Do: storage.Delete, Expect: 1}); err == nil {
			k.Error("a delete of 4 messages has started, though it expects 1")
		}
		k.set("d", "bold-d")
		k.wantAfterAction(id, "bold-d new-e f bold-c")
	})
}

func TestConfirmedDeleteSparesUpdates(t *testing.T) {
	inEveryPlace(t, func(k *keyTest) {
		k.setOld("abcdef")
		r := selectAll(k.T, k.s, storage.Ready, 6)
		k.set("e", "new-e")
		k.set("d", "new-d")
		id := k.startSlowly(r)
		k.settle()
		k.set("f", "new-f")
		k.set("d", "newer-d")
		k.wantAfterAction(id, "newer-d new-e new-f")
	})
}

func TestConfirmedDeleteIsRefusedAfterUnseenUpdates(t *testing.T) {
	for name, n := range map[string]int{"another master": 1, "too many": 50_001} {
		if n > 1 && testmode.Reduced() {
			continue
		}
		withKeys(t, func(k *keyTest) {
			setAll := func() {
				for i := range n {
					if k.set(fmt.Sprint(i), "job"); i%1000 == 0 {
						k.ok(k.c.Commit())
					}
				}
			}
			setAll()
			r := selectAll(k.T, k.s, storage.Ready, n)
			if n > 1 {
				setAll()
			} else {
				k.ok(k.s.StepDown(testMaster), k.s.Promote())
			}
			if _, err := k.s.StartAction(k.Context(), r); !errors.Is(err, storage.ErrBadAction) {
				k.Fatalf("%s: got %v", name, err)
			}
		})
	}
}

func TestMoveAndPurgeLoseNoUpdate(t *testing.T) {
	inEveryPlace(t, func(k *keyTest) {
		k.setOld("abc")
		k.startSlowly(storage.ActionRequest{To: "other", Expect: -1})
		time.Sleep(2*time.Minute - time.Millisecond)
		k.set("c", "new-c")
		k.settle()
		time.Sleep(2 * time.Minute)
		k.ok(k.c.Commit())
		moved, err := k.s.Messages(context.Background(), []byte("other"), storage.Ready, storage.MessageFilter{}, "", 10)
		left, _ := list(k.T, k.s, storage.Ready, storage.MessageFilter{}, 10)
		if all := append(moved.Messages, left...); err != nil || len(all) != 3 || string(all[2].Body) != "new-c" {
			k.Errorf("moved and remaining messages: got %+v, %v, want 3 that end with new-c", all, err)
		}
		old := k.set("d", "old-d")
		k.settle()
		_, err = k.s.Purge(q)
		if k.ok(err); k.set("d", "new-d") == old {
			k.Error("a purged message was updated")
		}
	})
}

// The selection lists no IDs, so the action must store those that it spares.
func TestDeleteOfWaitingMessages(t *testing.T) {
	for minutes := range time.Duration(7) { // settle in each pass
		inEveryPlace(t, func(k *keyTest) {
			k.setOld("abcd")
			for i, seconds := range []time.Duration{30, 40, 200, 3600, 3600, 3600} {
				p := keyed(storage.PutSet, fmt.Sprint(i), "delayed")
				p.Delay, p.Priority = seconds*time.Second, 1 // ahead of the first pass
				k.try(p, nil)
			}
			f := storage.MessageFilter{AndDelayed: true}
			n, token, err := k.s.SelectMessages(k.Context(), q, storage.Ready, f)
			k.ok(err)
			k.set("c", "new-c")
			id := k.startSlowly(storage.ActionRequest{Do: storage.Delete, Filter: f, Expect: -1, Selection: token})
			k.setLater("e", "later", time.Second)
			time.Sleep(minutes*time.Minute + 2*time.Second)
			k.settle()
			if a := k.wantAfterAction(id, "new-c later"); n != 10 || a.Done != 9 || a.DoneDelayed != 4 || a.Failed != 0 {
				k.Errorf("counted %d, and got %+v", n, a)
			}
		})
		if testmode.Reduced() {
			break
		}
	}
}

// More messages come due during the delete than the timekeeper handles at once.
func TestDeleteOfGroupThatComesDue(t *testing.T) {
	withKeys(t, func(k *keyTest) {
		const ready, delayed = 300, 5000
		for i := range ready + delayed {
			p := storage.PutRequest{Group: "g", Priority: storage.DefaultPriority}
			if i < delayed {
				p.Delay = 100 * time.Millisecond // the time of the second step
			}
			k.try(p, nil)
		}
		k.try(storage.PutRequest{Group: "other", Body: []byte("other")}, nil)
		keyPlaces["cold"](k)
		a, err := k.s.StartAction(k.Context(), storage.ActionRequest{Queue: "q", Do: storage.Delete, Expect: ready + delayed, Rate: 2500,
			Filter: storage.MessageFilter{GroupName: "g", AndDelayed: true}})
		k.ok(err)
		k.wantAfterAction(a.ID, "other")
	})
}

func TestDeleteOfWaitingFollowsRetries(t *testing.T) {
	withKeys(t, func(k *keyTest) {
		k.setOld("abcd")
		k.ok(k.c.Commit())
		id := k.startSlowly(storage.ActionRequest{Do: storage.Delete, Expect: 4, Filter: storage.MessageFilter{AndDelayed: true}})
		k.ok(k.c.Ack(q, k.lease()), k.c.Fail(q, k.lease(), storage.Failure{How: queue.RetryAfterDelay, Delay: 24 * time.Hour}))
		k.sleep(time.Hour)
		if a, _ := k.s.ActionByID(id); !a.Ended || a.Done != 3 || a.Failed != 0 {
			k.Errorf("got %+v, want three deleted and none failed", a)
		}
		wantCounts(k.T, k.s, "q", 0, 0, 0)
	})
}

func TestDeleteOfDelayedSparesUpdateThatFails(t *testing.T) {
	withKeys(t, func(k *keyTest) {
		k.setLater("a", "old-a", time.Second)
		k.setLater("b", "old-b", 2*time.Second)
		k.setLater("c", "old-c", time.Hour)
		k.ok(k.c.Commit())
		id := k.startSlowly(storage.ActionRequest{Do: storage.Delete, State: storage.Delayed, Expect: 3})
		time.Sleep(3 * time.Second)
		k.set("b", "new-b")
		k.ok(k.c.Commit())
		k.ok(k.c.Fail(q, k.lease(), storage.Failure{How: queue.RetryAfterDelay, Delay: 5 * time.Minute}))
		k.wantAfterAction(id, "new-b")
	})
}

// The delete has not selected a, so its update must not fall behind b, whatever the new body is.
func TestUnselectedUpdateKeepsItsPlace(t *testing.T) {
	inEveryPlace(t, func(k *keyTest) {
		k.setOld("wxyz")
		k.set("a", "a")
		k.set("b", "b")
		id := k.startSlowly(storage.ActionRequest{Do: storage.Delete, Expect: -1, Filter: storage.MessageFilter{Text: "old"}})
		k.settle()
		k.set("a", "bold-a")
		k.wantAfterAction(id, "bold-a b")
	})
}

func TestDeleteOfDelayedSparesLaterFailure(t *testing.T) {
	test := func(k *keyTest, n int) {
		k.set("a", "running")
		running := k.lease()
		for i := range n {
			k.try(storage.PutRequest{Delay: time.Duration(3+i*2/n*60) * time.Minute}, nil)
		}
		a, err := k.s.StartAction(k.Context(), storage.ActionRequest{Queue: "q", Do: storage.Delete, State: storage.Delayed, Expect: -1, Rate: float64(n) / 60})
		synctest.Wait()
		k.ok(err, k.c.Fail(q, running, storage.Failure{How: queue.RetryAfterDelay, Delay: 5 * time.Minute}))
		k.settle()
		k.wantAfterAction(a.ID, "running")
	}
	inEveryPlace(t, func(k *keyTest) { test(k, 4) })
	if !testmode.Reduced() { // too many IDs to store
		withKeys(t, func(k *keyTest) { k.rest = keyPlaces["warm"]; test(k, 50_001) })
	}
}

func TestSelectionExpires(t *testing.T) {
	withKeys(t, func(k *keyTest) {
		k.setOld("a")
		r := selectAll(k.T, k.s, storage.Ready, 1)
		time.Sleep(61 * time.Minute)
		if _, err := k.s.StartAction(k.Context(), r); !errors.Is(err, storage.ErrBadAction) {
			k.Errorf("StartAction after 61 minutes: got %v, want ErrBadAction", err)
		}
	})
}
