package storage_test

import (
	"bytes"
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"qserver/jobs/attempts"
	"qserver/storage"
	"qserver/storage/queue"
)

type memoryJobLog struct {
	mu      sync.Mutex
	entries []attempts.Ended
	events  []attempts.Ended
}

func (l *memoryJobLog) Add(e *attempts.Ended) {
	l.mu.Lock()
	defer l.mu.Unlock()
	kept := *e
	kept.Error = bytes.Clone(e.Error)
	if e.Attempt == 0 {
		l.events = append(l.events, kept)
	} else {
		l.entries = append(l.entries, kept)
	}
}

// takeEvents returns the events since its last call.
func (l *memoryJobLog) takeEvents() (events []attempts.Ended) {
	l.mu.Lock()
	defer l.mu.Unlock()
	events, l.events = l.events, nil
	return events
}

// take returns the attempts since its last call.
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
				wantFailed := slices.Contains([]string{"handled", "failed", "dead"}, tt.outcome)
				if failed := k.failuresOfWorkers(); (failed == 1) != wantFailed {
					k.Errorf("the worker has %d failures", failed)
				}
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
	for steps, want := range map[string]string{"a a": "succeeded", "a i": "released"} {
		withJobLog(t, func(k *jobLogTest) {
			body := railsJob("Mail", "4711")
			id := put(k.T, k.c, "q", body)
			put(k.T, k.c, "q", "next")
			w := newPlainClient(k.T, k.s, q)
			w.play("gg w")
			k.ok(beginRound(k.s, w.conn(), q))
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

// failuresOfWorkers returns the failures of web-1, whether it is connected or has left.
func (k *jobLogTest) failuresOfWorkers() (failed int64) {
	workers, gone := k.s.Workers()
	for _, w := range workers {
		if w.Name == "web-1" {
			failed += w.Failed
		}
	}
	for _, w := range gone {
		if w.Name == "web-1" {
			failed += w.Failed
		}
	}
	return failed
}

func TestFailureCountsForTheConnectionThatReserved(t *testing.T) {
	withJobLog(t, func(k *jobLogTest) {
		putMany(k.T, k.s, "q", 3, 1)
		first, second, third := k.lease(), k.lease(), k.lease()
		reserver := k.c
		k.c = k.s.NewSession()

		k.ok(k.c.AckFailed(q, first, []byte("no")))
		k.retry(second, nextRun("new", time.Hour), "no")
		k.wantPrinted("the failures while it is connected", k.failuresOfWorkers(), "2")

		reserver.Close()
		k.ok(k.c.End(q, third, queue.Report{Error: []byte("no")}), k.c.Commit())
		k.wantPrinted("the failures after it has left", k.failuresOfWorkers(), "3")
	})
}

// wantEvents compares the events since its last call. id stands for the job under test, and any other for "new".
func (k *jobLogTest) wantEvents(id uint64, want string) {
	k.Helper()
	k.ok(k.c.Commit())
	synctest.Wait()
	k.ok(storage.Flush(k.s))

	events := k.log.takeEvents()
	who := func(other uint64) string { return cmp.Or(map[uint64]string{id: "job", 0: "none"}[other], "new") }

	var got []string
	for _, e := range events {
		reason := string(e.Error)
		for _, named := range events {
			if start, ok := strings.CutSuffix(reason, fmt.Sprint("_", named.ID)); ok {
				reason = start + "_" + who(named.ID)
			}
		}

		words := fmt.Sprintf("%s %s %s %s %s", who(e.ID), e.Outcome, e.Queue, reason, e.Body)
		got = append(got, strings.Join(strings.Fields(words), " "))
	}
	k.wantPrinted("the events", strings.Join(got, ", "), want)
}

func TestEachEndWithoutAnAttemptIsRecorded(t *testing.T) {
	type test = *jobLogTest
	var id uint64
	act := func(r storage.ActionRequest) func(test) {
		r.Queue, r.Expect = "q", 1
		return func(k test) { carryOut(k.T, k.s, r) }
	}
	expire := func(test) { time.Sleep(2 * time.Minute) }
	edit := func(k test) { k.editBody(k.version(id), "", nil) }
	const kept = "job expired q kept_as_dead_letter"
	ttl := func() storage.PutRequest { return storage.PutRequest{Expire: time.Now().Add(time.Minute)} }
	plain := func() storage.PutRequest { return storage.PutRequest{} }
	withKey := func() storage.PutRequest {
		job := keyed(storage.PutSet, "key", "")
		job.Dedup = []byte("dedup")
		return job
	}
	delayed := func() storage.PutRequest { return storage.PutRequest{Delay: time.Hour} }

	for name, tt := range map[string]struct {
		job  func() storage.PutRequest
		end  func(k test)
		want string
	}{
		"expiry":            {ttl, expire, kept},
		"edit of expired":   {ttl, func(k test) { expire(k); edit(k) }, kept + ", new enqueued q replaces_job edited, job replaced q replaced_by_new"},
		"delete of expired": {ttl, func(k test) { expire(k); k.ok(k.c.DeleteDead(q, id)) }, kept + ", job deleted q"},
		"cancel":            {withKey, func(k test) { k.wantCancel("key", 1) }, "job canceled q"},
		"key":               {withKey, func(k test) { k.set("key", "b") }, "job replaced q, job enqueued q b"},
		"key and delay":     {withKey, func(k test) { k.setLater("key", "b", time.Hour) }, "new enqueued q replaces_job b, job replaced q replaced_by_new"},
		"key while running": {withKey, func(k test) { k.pick = k.lease(); k.set("key", "b"); k.end(queue.Report{}) }, "new enqueued q b, job replaced q"},
		"edit":              {plain, edit, "new enqueued q replaces_job edited, job replaced q replaced_by_new"},
		"retry in place":    {plain, func(k test) { k.retry(k.lease(), nextRun("b", time.Hour), "no") }, "job enqueued q b"},
		"same key":          {withKey, func(k test) { k.try(keyed(storage.PutAdd, "key", "b"), storage.ErrKeyExists) }, "none duplicate q same_job_key b"},
		"same dedup ID":     {withKey, func(k test) { k.try(storage.PutRequest{Body: []byte("b"), Dedup: []byte("dedup")}, nil) }, "none duplicate q same_dedup_id b"},
		"purge":             {plain, func(k test) { _, err := k.s.Purge(q); _, again := k.s.Purge(q); k.ok(err, again) }, "none purged q"},
		"delete":            {plain, act(storage.ActionRequest{Do: storage.Delete, Filter: liveFilter}), "job deleted q"},
		"delete delayed":    {delayed, act(storage.ActionRequest{Do: storage.Delete, State: storage.Delayed}), "job deleted q"},
		"move":              {plain, act(storage.ActionRequest{Do: storage.Redrive, State: storage.Ready, To: "other"}), "job moved q, job enqueued other a"},
		"bury":              {delayed, act(storage.ActionRequest{Do: storage.MarkDead, State: storage.Delayed}), "job buried q"},
	} {
		for _, place := range []string{"warm", "cold"} {
			t.Run(name+"/"+place, func(t *testing.T) {
				withJobLog(t, func(k test) {
					synctest.Wait() // the timekeeper's first pass would commit the enqueue
					job := tt.job()
					job.Body = []byte("a")
					id = k.try(job, nil)
					k.wantPrinted("the events before the commit", len(k.log.takeEvents()), "0")
					k.wantEvents(id, "job enqueued q a")
					if place == "cold" {
						k.ok(k.s.Close())
						k.reopen()
					}

					tt.end(k)
					k.wantEvents(id, tt.want)
					k.c.Close()
				})
			})
		}
	}
}

func TestCanceledMemberIsRecorded(t *testing.T) {
	withJobLog(t, func(k *jobLogTest) {
		k.try(storage.PutRequest{Key: "key", Body: []byte("outside")}, nil)
		k.wantEvents(0, "new enqueued q outside")

		k.ok(k.c.OpenBatch(importBatch, storage.PutRequest{Body: []byte("callback")}, 0))
		id := k.try(storage.PutRequest{Join: importBatch, Body: []byte("a")}, nil)
		k.wantEvents(id, "job enqueued q a")
		k.try(storage.PutRequest{Join: importBatch, Mode: storage.PutAdd, Key: "key", Body: []byte("b")}, storage.ErrKeyExists)
		k.wantEvents(id, "none duplicate q same_job_key b") // without its placeholder

		_, err := k.c.CancelBatch(importBatch, 0, inAnyQueue)
		k.ok(err, k.c.Commit())
		time.Sleep(time.Minute)
		k.wantEvents(id, "job canceled q batch_canceled, new enqueued "+importBatch.Queue+" callback")
	})
}

func TestDuplicateAllocatesNothingWithoutJobLog(t *testing.T) {
	ix := queue.NewIndex()
	body := make([]byte, 1000)
	if n := testing.AllocsPerRun(10, func() { ix.RecordDuplicate(body[:100], body, body[:100], "reason") }); n != 0 {
		t.Errorf("got %v allocations", n)
	}
}
