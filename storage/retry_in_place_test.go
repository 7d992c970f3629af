package storage_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"qserver/storage"
	"qserver/storage/queue"
	"qserver/storage/settings"
)

// nextRun is a retry that keeps its priority, and takes its TTL from the queue.
func nextRun(body string, delay time.Duration) storage.PutRequest {
	return storage.PutRequest{Body: []byte(body), Delay: delay, Unset: storage.UnsetPriority | storage.UnsetExpire}
}

func (k *keyTest) retry(p storage.Pick, next storage.PutRequest, reason string) {
	k.Helper()
	k.ok(k.c.RetryInPlace(q, p.Receipt, next, []byte(reason)))
}

// failOnce gives the first job an attempt and an error.
func (k *keyTest) failOnce() {
	k.Helper()
	k.ok(k.c.Fail(q, k.lease(), storage.Failure{Text: []byte("earlier"), How: queue.RetryAfterDelay}), k.c.Commit())
}

func TestRetryInPlaceStaysTheSameJob(t *testing.T) {
	for limit, want := range map[settings.GroupLimit][]string{1: {"later", "retry"}, settings.GroupOrdered: {"retry", "later"}} {
		t.Run(limit.String(), func(t *testing.T) {
			inEveryPlace(t, func(k *keyTest) {
				set(k.T, k.s, "q", "ttl=90s")
				first := version(railsJob("Mail", "1"), limit)
				first.Trace, first.Unset = []byte("trace"), storage.UnsetExpire
				id := k.try(first, nil)
				k.try(storage.PutRequest{Body: []byte("later"), Group: "g", GroupLimit: limit, Priority: first.Priority}, nil)
				k.failOnce()
				p := k.lease()
				k.sleep(time.Minute)
				k.settle()

				k.retry(p, nextRun("retry", time.Minute), "Timeout: no")
				k.settle()
				k.wantInfo("a", id, storage.Delayed)
				groups := k.s.FailureGroups()
				if len(groups) != 1 || groups[0].Class != "Mail" || groups[0].Error != "Timeout: no" || groups[0].Count != 1 {
					k.Errorf("got the failures %+v, want one of the class Mail", groups)
				}
				page, err := k.s.Messages(context.Background(), q, storage.Delayed, storage.MessageFilter{Retrying: true}, "", 10)
				if holds := limit == settings.GroupOrdered; err != nil || (len(page.Messages) == 1) != holds {
					k.Errorf("got %d retries and %v, want one only if it holds its group", len(page.Messages), err)
				}
				if st, _ := k.s.Queue(q); st.TotalAcked != 0 || st.TotalItems != 2 {
					k.Errorf("got %d acks and %d enqueues, want 0 and 2", st.TotalAcked, st.TotalItems)
				}

				k.sleep(time.Minute) // beyond the first TTL
				k.wantJobs(want...)
			})
		})
	}
}

func TestRetryInPlaceStartsAfresh(t *testing.T) {
	for _, priority := range []uint32{storage.DefaultPriority, 7} {
		t.Run(fmt.Sprint(priority), func(t *testing.T) {
			inEveryPlace(t, func(k *keyTest) {
				first := version("v1", 1)
				first.Trace = []byte("trace")
				k.try(first, nil)
				k.failOnce()
				k.ok(k.c.End(q, k.lease(), queue.Report{Cause: queue.CauseRequeued, Error: []byte("waiting")}))
				k.retry(k.lease(), storage.PutRequest{Priority: priority, Delay: 5 * time.Minute}, "no")
				k.settle()
				k.sleep(5*time.Minute + time.Second)
				if st, _ := k.s.Queue(q); st.Age != time.Second {
					k.Errorf("got the age %v, want it to count from the due time", st.Age)
				}

				info, err := k.c.Info(q, k.lease())
				if err != nil || info.Deliveries != 0 || len(info.Error) > 0 {
					k.Errorf("got %d attempts, the error %q and %v, want none", info.Deliveries, info.Error, err)
				}
				if info.Priority != priority || info.Key != "a" || info.Group != "g" || string(info.Trace) != "trace" {
					k.Errorf("got %+v, want the priority %d, and the job's key, group and trace", info, priority)
				}
			})
		})
	}
}

func TestRetryInPlaceOfAMember(t *testing.T) {
	for _, priority := range []uint32{0, 7} {
		withKeys(t, func(k *keyTest) {
			name := storage.BatchName{Queue: "callbacks", Name: "b"}
			k.ok(k.c.OpenBatch(name, storage.PutRequest{}, time.Hour))
			k.try(storage.PutRequest{Join: name}, nil)
			k.failOnce()
			k.retry(k.lease(), storage.PutRequest{Priority: priority}, "no")
			k.ok(k.c.Commit())
			status, err := k.c.Batch(name)
			if err != nil || status.Total != 1 || status.Pending != 1 {
				k.Errorf("priority %d: got %+v, %v; want one pending member", priority, status, err)
			}
		})
	}
}

func TestRetryInPlaceIsNoEnqueue(t *testing.T) {
	withKeys(t, func(k *keyTest) {
		k.add("a", "v1")
		p := k.lease()
		set(k.T, k.s, "q", "max_bytes=2")
		k.retry(p, nextRun("longer", 0), "")
		k.wantJobs("longer")
	})
}

func TestRetryInPlaceIsNotOvertakenByAWaitingGet(t *testing.T) {
	withKeys(t, func(k *keyTest) {
		k.try(version("first", settings.GroupOrdered), nil)
		k.try(storage.PutRequest{Group: "g", GroupLimit: settings.GroupOrdered, Priority: storage.DefaultPriority}, nil)
		k.failOnce()
		p := k.lease()
		other := k.s.NewSession()
		defer other.Close()
		wait(other, storage.ReserveOptions{})

		k.retry(p, nextRun("retry", time.Hour), "no")
		k.sleep(time.Second)
		if held := other.Held(); held != 0 {
			k.Errorf("the waiting get has %d jobs of the group, want none", held)
		}
	})
}

// The log ends after each record in turn, on a replica that is promoted.
func TestRetryInPlaceAtEveryRecord(t *testing.T) {
	withKeys(t, func(k *keyTest) {
		k.try(version("first", settings.GroupOrdered), nil)
		k.try(storage.PutRequest{Body: []byte("later"), Group: "g", GroupLimit: settings.GroupOrdered, Priority: storage.DefaultPriority}, nil)
		k.failOnce()
		p := k.lease()
		var log modelReplica
		k.ok(log.fetch(k.s))
		start := len(log.backlog)
		k.retry(p, nextRun("retry", time.Hour), "no")
		k.ok(k.c.Commit(), log.fetch(k.s))

		var got []string
		for n := start; n <= len(log.backlog); n++ {
			next := modelReplica{s: open(k.T, k.TempDir(), storage.Options{Master: testMaster}), backlog: log.backlog}
			k.ok(next.deliver(n), next.s.Checkpoint(k.Context()), next.s.Promote())
			k.sleep(time.Second)
			got = append(got, strings.Join(drain(k.T, next.s, "q"), " "))

			err := next.s.NewSession().RetryInPlace(q, p.Receipt, nextRun("resent", 0), nil)
			if complete := n == len(log.backlog); complete != (err == nil) || err != nil && !errors.Is(err, storage.ErrNotFound) {
				k.Errorf("after %d records, a resent retry got %v; want success only after all", n-start, err)
			}
		}
		if want := []string{"first later", "retry later", "retry later", ""}; !slices.Equal(got, want) {
			k.Fatalf("got %q, want %q", got, want)
		}
	})
}

// The server crashes between storing a retry and its reply.
func TestRetryInPlaceResentAfterACrash(t *testing.T) {
	withKeys(t, func(k *keyTest) {
		k.add("a", "v1")
		p := k.lease()
		k.retry(p, nextRun("retry", time.Hour), "no")
		dir := k.TempDir()
		k.ok(k.c.Commit(), os.CopyFS(dir, os.DirFS(k.dir)))

		restarted := open(k.T, dir, storage.Options{})
		k.ok(restarted.NewSession().RetryInPlace(q, p.Receipt, nextRun("resent", 0), nil))
	})
}

// The job's first TTL ends while it runs, and its newer version arrives before the retry is in the log.
func TestNewerVersionReplacesUnwrittenRetry(t *testing.T) {
	withKeys(t, func(k *keyTest) {
		first := version("v1", 0)
		first.Expire = time.Now().Add(time.Second)
		k.try(first, nil)
		p := k.lease()
		k.sleep(time.Minute)

		k.retry(p, nextRun("retry", time.Second), "no")
		k.set("a", "v2")
		k.sleep(time.Minute)
		k.wantJobs("v2")
	})
}

// These retries end in the removal of their message.
func TestNextMasterRecognizesResentRetry(t *testing.T) {
	for _, superseded := range []bool{false, true} {
		withKeys(t, func(k *keyTest) {
			k.set("a", "v1")
			p := k.lease()
			if superseded {
				k.set("a", "v2")
			}
			retry := storage.PutRequest{Body: []byte("retry"), Priority: 7}
			k.retry(p, retry, "no")

			next := modelReplica{s: open(k.T, k.TempDir(), storage.Options{Master: testMaster})}
			k.ok(k.c.Commit(), next.fetch(k.s))
			k.ok(next.deliver(len(next.backlog)), next.s.Promote())
			if err := next.s.NewSession().RetryInPlace(q, p.Receipt, retry, []byte("no")); err != nil {
				k.Errorf("superseded %v: got %v, after which the worker would enqueue a copy", superseded, err)
			}
		})
	}
}
