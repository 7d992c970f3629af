package storage_test

import (
	"errors"
	"fmt"
	"reflect"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"qserver/storage"
	"qserver/storage/queue"
	"qserver/storage/settings"
)

var liveFilter = storage.MessageFilter{Live: true}

func limitChange(limit settings.GroupLimit) storage.ActionRequest {
	return storage.ActionRequest{Queue: "q", Filter: liveFilter, GroupLimit: limit, Expect: -1}
}

// putLimited enqueues a job of the group g, whose key is its body.
func (k *keyTest) putLimited(body string, limit settings.GroupLimit, delay time.Duration) {
	p := keyed(storage.PutSet, body, body)
	p.Group, p.GroupLimit, p.Delay = "g", limit, delay
	k.try(p, nil)
	k.ok(k.c.Commit())
}

func (k *keyTest) listLive() (all []storage.Message) {
	for _, state := range []storage.MessageState{storage.Reserved, storage.Ready, storage.Delayed} {
		some, _ := list(k.T, k.s, state, storage.MessageFilter{}, 100)
		for _, m := range some {
			m.ReservedBy = nil
			all = append(all, m)
		}
	}
	return all
}

func (k *keyTest) wantNoDelivery() {
	k.Helper()
	if d, ok, err := k.c.Reserve(q, storage.ReserveOptions{}); ok || err != nil {
		k.Fatalf("got %q, %v; want no delivery", d.Body, err)
	}
}

func TestGroupLimitChangesInPlace(t *testing.T) {
	inEveryPlace(t, func(k *keyTest) {
		for _, body := range []string{"retry", "running", "a", "b"} {
			k.putLimited(body, 8, 0)
		}
		k.putLimited("delayed", 8, time.Hour)
		k.putLimited("right", 1, 0)
		k.setLater("plain", "plain", time.Hour)
		k.ok(k.c.Fail(q, k.lease(), storage.Failure{How: queue.RetryAfterDelay, Delay: time.Hour}))
		running := k.lease()
		k.settle()
		want := k.listLive()
		for i := range want {
			want[i].GroupLimit = min(want[i].GroupLimit, 1)
		}
		id := k.startSlowly(limitChange(1))
		for range 3 {
			k.settle()
			time.Sleep(150 * time.Second)
		}
		if a, _ := k.s.ActionByID(id); !a.Ended || a.Done != 5 || a.Failed != 0 || a.Error != "" {
			k.Errorf("got %+v, want 5 done", a)
		}
		if got := k.listLive(); !reflect.DeepEqual(got, want) {
			k.Errorf("got  %+v\nwant %+v", got, want)
		}
		k.wantTaken("a")
		k.wantTaken("delayed")
		k.wantNoDelivery()
		k.ok(k.c.Ack(q, running), k.c.Commit())
		k.lease()
		k.wantNoDelivery()
	})
}

func TestGroupLimitChangeFreesHeldGroup(t *testing.T) {
	inEveryPlace(t, func(k *keyTest) {
		for _, body := range []string{"retry", "a", "b"} {
			k.putLimited(body, settings.GroupOrdered, 0)
		}
		k.ok(k.c.Fail(q, k.lease(), storage.Failure{How: queue.RetryAfterDelay, Delay: time.Hour}))
		k.settle()
		carryOut(k.T, k.s, limitChange(2))
		k.settle()
		k.lease()
		k.wantNoDelivery() // the retry keeps one slot
	})
}

// A worker drains a cold backlog during the change, and the server crashes halfway.
func TestGroupLimitChangeKeepsOrder(t *testing.T) {
	withKeys(t, func(k *keyTest) {
		const n = 2000
		for i := range n {
			k.try(storage.PutRequest{Group: "g", GroupLimit: 8, Body: fmt.Append(nil, i)}, nil)
		}
		keyPlaces["cold"](k)
		r := limitChange(settings.GroupOrdered)
		r.Rate = 1000
		_, err := k.s.StartAction(k.Context(), r)
		k.ok(err)
		for i := range n {
			time.Sleep(2 * time.Millisecond)
			if i == n/4 {
				synctest.Wait()
				k.ok(storage.Abandon(k.s))
				k.open(storage.Options{Window: 8})
			}
			if d := reserve(k.T, k.c, storage.ReserveOptions{}); string(d.Body) != strconv.Itoa(i) {
				k.Fatalf("got job %s, want %d", d.Body, i)
			}
			k.wantNoDelivery()
			k.ok(k.c.Ack(q, storage.Pick{}), k.c.Commit())
		}
	})
}

func TestDeleteOfLiveMessages(t *testing.T) {
	inEveryPlace(t, func(k *keyTest) {
		k.setOld("abcdef")
		k.setLater("g", "old-g", time.Hour)
		acked, failed, running := k.lease(), k.lease(), k.lease()
		_, token, err := k.s.SelectMessages(k.Context(), q, storage.Ready, liveFilter)
		k.set("e", "new-e")
		k.set("h", "new-h")
		id := k.startSlowly(storage.ActionRequest{Do: storage.Delete, Filter: liveFilter, Selection: token, Expect: -1})
		k.ok(err, k.c.Ack(q, acked), k.c.Fail(q, failed, storage.Failure{How: queue.RetryAfterDelay, Delay: 2 * time.Hour}))
		k.settle()
		if a := k.wantAfterAction(id, "new-e new-h"); a.Done != 5 || a.Failed != 0 || len(k.listLive()) != 2 {
			k.Errorf("got %+v, want 5 done", a)
		}
		if err := k.c.Ack(q, running); err == nil {
			k.Error("a deleted job was acked")
		}
	})
}

func TestPurgeSelected(t *testing.T) {
	for name, change := range map[string]func(k *keyTest){
		"drained":    func(k *keyTest) { k.ok(k.c.Ack(q, k.lease())); put(k.T, k.c, "other", "x") },
		"same count": func(k *keyTest) { k.ok(k.c.Ack(q, k.lease())); k.set("z", "new") },
		"updated":    func(k *keyTest) { k.set("b", "new") },
		"redriven": func(k *keyTest) {
			carryOut(k.T, k.s, storage.ActionRequest{Queue: "q", State: storage.Dead, Expect: -1})
		},
		"failover": func(k *keyTest) { k.ok(k.s.StepDown(testMaster), k.s.Promote()) },
	} {
		withKeys(t, func(k *keyTest) {
			k.setOld("abc")
			buryFirst(k.T, k.c, "why")
			_, token, err := k.s.SelectMessages(k.Context(), q, storage.Ready, liveFilter)
			k.ok(err)
			change(k)
			n, err := k.s.PurgeSelected(q, token)
			if _, refused := errors.AsType[*storage.ChangedError](err); refused == (name == "drained") || !refused && n.Ready != 1 {
				k.Errorf("%s: got %+v, %v", name, n, err)
			}
		})
	}
}
