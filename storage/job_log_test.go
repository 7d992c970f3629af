package storage_test

import (
	"bytes"
	"fmt"
	"reflect"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"qserver/internal/attempts"
	"qserver/storage"
	"qserver/storage/queue"
)

type memoryJobLog struct {
	mu      sync.Mutex
	entries []attempts.Ended
}

func (l *memoryJobLog) Add(e *attempts.Ended) {
	l.mu.Lock()
	defer l.mu.Unlock()
	kept := *e
	kept.Error = bytes.Clone(e.Error)
	l.entries = append(l.entries, kept)
}

// take returns the entries since its last call.
func (l *memoryJobLog) take() (entries []attempts.Ended) {
	l.mu.Lock()
	defer l.mu.Unlock()
	entries, l.entries = l.entries, nil
	return entries
}

type discardJobLog struct{}

func (discardJobLog) Add(*attempts.Ended) {}

type jobLogTest struct {
	*keyTest
	log  memoryJobLog
	pick storage.Pick
}

func withJobLog(t *testing.T, test func(k *jobLogTest)) {
	synctest.Test(t, func(t *testing.T) {
		k := &jobLogTest{keyTest: &keyTest{T: t, dir: t.TempDir()}}
		k.reopen()
		test(k)
		if bodies, _ := storage.Recorded(k.s); bodies != 0 {
			t.Errorf("%d bytes of bodies remain", bodies)
		}
	})
}

func (k *jobLogTest) reopen() {
	k.open(storage.Options{JobLog: &k.log})
	k.ok(k.c.SetName("web-1"))
}

func (k *jobLogTest) ack()               { k.ok(k.c.Ack(q, k.pick)) }
func (k *jobLogTest) end(e queue.Report) { k.ok(k.c.End(q, k.pick, e)) }

func TestEachEndingIsRecordedOnce(t *testing.T) {
	type test = *jobLogTest
	no := []byte("no")
	act := func(r storage.ActionRequest) func(test) {
		r.Queue, r.Expect = "q", 1
		return func(k test) { carryOut(k.T, k.s, r) }
	}
	for name, tt := range map[string]struct {
		lease          time.Duration
		end            func(k test)
		outcome, error string
	}{
		"ack":         {0, test.ack, "succeeded", ""},
		"handled":     {0, func(k test) { k.ok(k.c.AckFailed(q, k.pick, no)) }, "handled", "no"},
		"fail":        {0, func(k test) { k.end(queue.Report{Error: no}) }, "failed", "no"},
		"retry later": {0, func(k test) { k.end(storage.ReleaseAfter(time.Hour)) }, "failed", ""},
		"expected":    {0, func(k test) { k.end(queue.Report{Expected: true}) }, "released", ""},
		"bury":        {0, func(k test) { k.end(queue.Report{Retry: queue.RetryNever, Error: no}) }, "dead", "no"},
		"release":     {0, func(k test) { k.end(storage.ReleaseAfter(0)) }, "released", ""},
		"requeue":     {0, func(k test) { k.ok(k.c.Requeue(q, k.pick, time.Hour)) }, "released", ""},
		"give-back":   {0, func(k test) { k.end(queue.Report{Cause: queue.CauseRequeued, Error: no}) }, "released", "no"},
		"save":        {0, func(k test) { k.ok(k.c.ReplaceBody(q, k.pick.Receipt, no, 0, time.Time{})) }, "released", ""},
		"retry":       {0, func(k test) { k.retry(k.pick, nextRun("new", time.Hour), "no") }, "handled", "no"},
		"next step":   {0, func(k test) { k.retry(k.pick, nextRun("new", 0), "") }, "released", ""},
		"superseded":  {0, func(k test) { k.set("key", "new"); k.end(storage.ReleaseAfter(0)) }, "removed", ""},
		"open":        {0, func(k test) { k.c.ReleaseUnleased(q) }, "abandoned", ""},
		"disconnect":  {0, func(k test) { k.c.Close() }, "abandoned", "connection ended"},
		"lapse":       {2100 * time.Millisecond, func(test) { time.Sleep(time.Second) }, "abandoned", "lease ended"},
		"undelivered": {0, func(k test) { k.c.Undeliver(q, k.pick.Receipt) }, "", ""},
		"operator":    {0, act(storage.ActionRequest{Do: storage.Release, State: storage.Reserved}), "released", ""},
		"delete":      {0, act(storage.ActionRequest{Do: storage.Delete, Filter: liveFilter}), "removed", ""},
		"purge":       {time.Hour, func(k test) { _, err := k.s.Purge(q); k.ok(err) }, "removed", ""},
		"step down":   {0, func(k test) { k.ok(k.s.StepDown(testMaster)) }, "released", ""},
		"stop":        {0, func(k test) { k.ok(k.s.Close()) }, "released", ""},
		"handover":    {time.Hour, func(k test) { k.ok(k.s.StepDown(testMaster), k.s.Promote()); k.ack() }, "succeeded", ""},
		"restart":     {time.Hour, func(k test) { k.ok(k.s.Close()); k.reopen(); k.ack() }, "succeeded", ""},
		"crash":       {time.Hour, func(k test) { k.ok(storage.Abandon(k.s)); k.reopen(); k.ack() }, "succeeded", ""},
	} {
		t.Run(name, func(t *testing.T) {
			withJobLog(t, func(k test) {
				body := []byte(railsJob("Mail", "4711"))
				id := k.try(storage.PutRequest{Body: body, Key: "key", Trace: []byte("trace")}, nil)
				k.ok(k.c.Commit(), k.s.Checkpoint(k.Context())) // so that the reserved message loses its body
				time.Sleep(time.Second)
				k.pick.Receipt = reserve(k.T, k.c, storage.ReserveOptions{Lease: tt.lease}).Receipt
				workers, _ := k.s.Workers()
				k.wantPrinted("the held class", workers[0].Held[0].Class, "Mail")
				time.Sleep(2 * time.Second)
				want := []attempts.Ended{{Time: time.Now().Unix(), Queue: "q", ID: id, Attempt: 1, Class: "Mail", Outcome: tt.outcome,
					Error: append([]byte(nil), tt.error...), Wait: time.Second, Run: 2 * time.Second, Worker: "web-1", Trace: "trace", Body: body}}
				if tt.outcome == "" {
					want = nil
				}
				tt.end(k)
				k.c.Close()
				k.ok(k.s.Close())

				got := k.log.take()
				for i, e := range got {
					got[i].Time, got[i].Run = e.Time/1000, e.Run.Truncate(time.Second)
				}
				if !reflect.DeepEqual(got, want) {
					k.Errorf("got  %+v\nwant %+v", got, want)
				}
				var class attempts.Stats
				k.s.Classes().Each(func(s attempts.Stats) { class = s })
				if st, _ := k.s.Queue(q); class.Failed != st.FailedAttempts || class.Succeeded != st.TotalAcked-st.TotalHandled {
					k.Errorf("the class has %+v, but its queue %+v", class, st)
				}
			})
		})
	}
}

func TestRemovingGetIsRecorded(t *testing.T) {
	withJobLog(t, func(k *jobLogTest) {
		put(k.T, k.c, "q", "plain")
		reserve(k.T, k.c, storage.ReserveOptions{Remove: true})
		k.ok(k.c.Commit())
		if got := k.log.take(); len(got) != 1 || got[0].Outcome != "removed" || string(got[0].Body) != "plain" {
			k.Errorf("job log: got %+v, want one entry with the outcome removed and the body plain", got)
		}
	})
}

func TestHeldJobsLeaveOthersTheirBodies(t *testing.T) {
	withJobLog(t, func(k *jobLogTest) {
		putMany(k.T, k.s, "q", 100, 50<<10)
		for range 100 {
			reserve(k.T, k.c, storage.ReserveOptions{})
		}
		k.ok(k.s.Checkpoint(k.Context()))
		putMany(k.T, k.s, "other", 1, 60<<10)
		drain(k.T, k.s, "other")
		k.wantPrinted("NoBody", k.log.take()[0].NoBody, "false")
		k.c.Close()
	})
}

func TestHeldBackJobIsRecordedOnce(t *testing.T) {
	for steps, want := range map[string]string{"g 1g 0wa w 1a": "succeeded", "g 1g 0wa w i": "released"} {
		withJobLog(t, func(k *jobLogTest) {
			body := railsJob("Mail", "4711")
			id := put(k.T, k.c, "q", body)
			put(k.T, k.c, "q", "next")
			w := newPlainClient(k.T, k.s, q)
			w.play(steps)
			w.disconnectAll()

			entries := slices.DeleteFunc(k.log.take(), func(e attempts.Ended) bool { return e.ID != id })
			if len(entries) != 1 {
				k.Fatalf("%s: got %+v, want one entry", steps, entries)
			}
			e := entries[0]
			k.wantPrinted(steps, fmt.Sprintln(e.Outcome, e.Class, e.Worker, e.Run, string(e.Body) == body), want+" Mail web-1 2s true\n")
		})
	}
}
