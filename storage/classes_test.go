package storage_test

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/storage"
	"qserver/storage/queue"
)

func railsJob(class, argument string) string {
	return fmt.Sprintf(`{"job_class":%q,"job_id":"j","arguments":[%q]}`, class, argument)
}

// putJobsIn adds four messages to a state. Delayed and dead ones have failed with the error why.
func (k *keyTest) putJobsIn(state storage.MessageState, why string) {
	for _, body := range []string{railsJob("Sync", "47110"), railsJob("PaymentSync", "4711"), "Sync",
		railsJob("Sync", "4711 "+strings.Repeat("x", 70<<10))} {
		if put(k.T, k.c, "q", body); state == storage.Ready {
			continue
		}
		p := storage.Pick{Receipt: reserve(k.T, k.c, storage.ReserveOptions{Lease: time.Hour}).Receipt}
		if how, fails := map[storage.MessageState]queue.Retry{storage.Delayed: queue.RetryAfterDelay, storage.Dead: queue.RetryNever}[state]; fails {
			k.ok(k.c.Fail(q, p, storage.Failure{How: how, Delay: time.Hour, Text: []byte(why)}))
		}
	}
}

func (k *keyTest) wantPrinted(what string, got any, want string) {
	k.Helper()
	if fmt.Sprint(got) != want {
		k.Errorf("%s: got %v, want %s", what, got, want)
	}
}

func TestSelectionByClassAndSearch(t *testing.T) {
	for name, tt := range map[string]struct {
		request storage.ActionRequest
		in      storage.MessageState
	}{
		"ready":       {storage.ActionRequest{To: "other"}, storage.Ready},
		"retrying":    {storage.ActionRequest{State: storage.Delayed, Filter: storage.MessageFilter{Retrying: true}}, storage.Delayed},
		"reserved":    {storage.ActionRequest{State: storage.Reserved, Do: storage.Release}, storage.Reserved},
		"dead":        {storage.ActionRequest{State: storage.Dead, Do: storage.Delete}, storage.Dead},
		"and delayed": {storage.ActionRequest{Do: storage.Delete, Filter: storage.MessageFilter{AndDelayed: true}}, storage.Delayed},
		"live":        {storage.ActionRequest{Do: storage.Delete, Filter: liveFilter}, storage.Reserved},
	} {
		t.Run(name, func(t *testing.T) {
			inEveryPlace(t, func(k *keyTest) {
				k.putJobsIn(tt.in, "no")
				k.settle()
				r := tt.request
				backlog, err := k.s.CountClasses(k.Context(), q, r.State, r.Filter, 2)
				k.ok(err)
				k.wantPrinted("a bounded count", backlog, "{{[{PaymentSync 1} {Sync 1}] true} 2 4}")
				for _, by := range []struct{ class, search, want string }{
					{"", "", "{[{Sync 2} { 1} {PaymentSync 1}] false}"},
					{"", "4711", "{[{PaymentSync 1} {Sync 1}] false}"},
					{"", "Sync", "{[{Sync 2} { 1}] false}"},
					{"", " ", "{[] false}"},
					{"Sync", "4711", "{[{Sync 1}] false}"},
					{"Sync", "", "{[{Sync 2}] false}"},
				} {
					r.Filter.Class, r.Filter.Search = by.class, by.search
					n, token, classes, err := k.s.SelectClasses(k.Context(), q, r.State, r.Filter)
					k.ok(err)
					k.wantPrinted(by.class+"/"+by.search, classes, by.want)
					listed, _ := list(k.T, k.s, tt.in, r.Filter, 1)
					k.wantPrinted("listed", len(listed), fmt.Sprint(n))
					r.Queue, r.Selection, r.Expect = "q", token, n
				}
				carryOut(k.T, k.s, r)
				backlog, err = k.s.CountClasses(k.Context(), q, tt.in, storage.MessageFilter{}, 2)
				k.ok(err)
				k.wantPrinted("left", backlog, "{{[{ 1} {PaymentSync 1}] false} 2 2}")
			})
		})
	}
}

func TestErrorClasses(t *testing.T) {
	for _, state := range []storage.MessageState{storage.Delayed, storage.Dead} {
		withKeys(t, func(k *keyTest) {
			k.putJobsIn(state, "timeout")
			k.putJobsIn(state, "refused")
			for limit, want := range map[int64]string{8: "{[{Sync 2} { 1} {PaymentSync 1}] false}", 5: "{[{Sync 1}] true}"} {
				groups, err := k.s.ErrorClasses(k.Context(), q, state, limit)
				k.ok(err)
				k.wantPrinted(state.String(), groups[storage.RetryErrorClass("refused")], want)
			}
		})
	}
}

func TestDeleteByClassSparesUpdates(t *testing.T) {
	for _, f := range []storage.MessageFilter{{Class: "A%"}, {Search: "A%", Live: true}} {
		inEveryPlace(t, func(k *keyTest) {
			for key := range strings.FieldsSeq("a b c d") {
				k.set(key, railsJob("A%", key))
			}
			k.set("e", "e")
			k.set("f", "f")
			k.ok(k.c.Commit())
			id := k.startSlowly(storage.ActionRequest{Do: storage.Delete, Expect: -1, Filter: f})
			k.settle()
			d, e := railsJob("A%", "new-d"), railsJob("A%", "new-e")
			k.set("d", d)
			k.set("e", e)
			k.wantAfterAction(id, e+" f "+d)
		})
	}
}

// An action on dead letters stores no IDs, so only its selectors limit it.
func TestActionByClassResumes(t *testing.T) {
	inEveryPlace(t, func(k *keyTest) {
		for range 3 {
			k.putJobsIn(storage.Dead, "no")
		}
		id := k.startSlowly(storage.ActionRequest{State: storage.Dead, Expect: 3, Filter: storage.MessageFilter{Class: "PaymentSync", Search: `"4711"`}})
		k.settle()
		k.wantAfterAction(id, strings.TrimSpace(strings.Repeat(railsJob("PaymentSync", "4711")+" ", 3)))
	})
}

func TestSearchAndListingsDoNotShareALock(t *testing.T) {
	s := open(t, t.TempDir(), storage.Options{})
	c := s.NewSession()
	defer c.Close()
	put(t, c, "q", "for dora")
	defer storage.HoldSearches(s)()
	for _, f := range []storage.MessageFilter{{Search: "dora"}, {Text: "dora"}} {
		if listed, _ := list(t, s, storage.Ready, f, 10); len(listed) != 1 {
			t.Errorf("%+v finds %d messages, want 1", f, len(listed))
		}
	}
}

func TestEndedActionForgetsItsSearch(t *testing.T) {
	withKeys(t, func(k *keyTest) {
		put(k.T, k.c, "q", "for dora")
		f := storage.MessageFilter{Search: "dora", Text: "dora"}
		a := carryOut(k.T, k.s, storage.ActionRequest{Queue: "q", Do: storage.Delete, Filter: f, Expect: 1})
		k.wantPrinted("deleted", a.Done, "1")
		k.wantPrinted("texts", a.Filter.Search+a.Filter.Text, "")
	})
}

func TestClassBehindManyOtherJobs(t *testing.T) {
	withKeys(t, func(k *keyTest) {
		putMany(k.T, k.s, "q", 10_001, 0)
		put(k.T, k.c, "q", railsJob("A", ""))
		f := storage.MessageFilter{Class: "A"}
		listed, _ := list(k.T, k.s, storage.Ready, f, 10)
		k.wantPrinted("listed", len(listed), "1")
		k.wantPrinted("deleted", carryOut(k.T, k.s, storage.ActionRequest{Queue: "q", Do: storage.Delete, Filter: f, Expect: 1}).Done, "1")
	})
}

func TestFormerLeaderReportsNoFailingClass(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := open(t, t.TempDir(), smallLog)
		for range 5 {
			bury(t, s.NewSession(), railsJob("A", ""), "no")
		}
		time.Sleep(time.Minute)
		before := s.Classes().Failing()
		noError(t, s.StepDown(testMaster))
		if after := s.Classes().Failing(); len(before) != 1 || after != nil {
			t.Errorf("%+v fail on the leader, and %+v on the follower", before, after)
		}
		noError(t, s.Promote())
		if list, age := s.Classes().List(), time.Since(time.UnixMilli(s.Classes().Since())); len(list) > 0 || age >= time.Minute {
			t.Errorf("the new leader has %+v for the last %v, want a new period", list, age)
		}
	})
}
