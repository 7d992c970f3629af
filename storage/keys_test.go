package storage_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/storage"
	"qserver/storage/queue"
	"qserver/storage/settings"
)

// keyTest is a store with one client.
type keyTest struct {
	*testing.T
	dir  string
	s    *storage.Store
	c    *storage.Session
	rest func(k *keyTest) // moves the messages to where the test wants them
}

// keyPlaces are the places from which a key must be found. A restart or a promotion ends reservations without a lease.
var keyPlaces = map[string]func(k *keyTest){
	"staged": func(*keyTest) {},
	"fresh":  func(k *keyTest) { k.ok(k.c.Commit()) },
	"warm":   func(k *keyTest) { k.ok(k.c.Commit(), k.s.Checkpoint(k.Context())) },
	"cold": func(k *keyTest) {
		k.ok(k.c.Commit(), k.s.Close())
		k.open(storage.Options{})
		synctest.Wait()
	},
	"promoted": func(k *keyTest) {
		k.ok(k.c.Commit())
		synctest.Wait() // the timekeeper must not write while the log is shipped
		k.ok(storage.LogLeases(k.s))
		master := k.s
		k.dir = k.TempDir()
		k.open(storage.Options{Master: testMaster})
		ship(k.T, master, k.s, 1<<20)
		k.ok(master.Close(), k.s.Promote())
		synctest.Wait() // for the timekeeper
	},
}

// inEveryPlace runs test once for each of keyPlaces, and then checks the data directory.
func inEveryPlace(t *testing.T, test func(k *keyTest)) {
	for name, rest := range keyPlaces {
		t.Run(name, func(t *testing.T) { withKeys(t, func(k *keyTest) { k.rest = rest; test(k) }) })
	}
}

func withKeys(t *testing.T, test func(k *keyTest)) {
	synctest.Test(t, func(t *testing.T) {
		k := &keyTest{T: t, dir: t.TempDir()}
		k.open(storage.Options{})
		test(k)
		k.ok(k.c.Commit(), storage.StagedCounts(k.s), countsError(k.s))
		items := map[string]int64{}
		for _, st := range k.s.Queues("", 0) {
			items[st.Name] = st.Items
		}
		k.ok(k.s.Close())
		wantChecked(t, k.dir, items, -1)
	})
}

func (k *keyTest) open(o storage.Options) {
	o.RetainAll, o.DedupWindow = true, time.Hour
	k.s = open(k.T, k.dir, o)
	k.c = k.s.NewSession()
}

func (k *keyTest) settle() { k.Helper(); k.rest(k) }

func (k *keyTest) ok(errs ...error) { k.Helper(); noErrors(k.T, errs...) }

func keyed(mode storage.PutMode, key, body string) storage.PutRequest {
	return storage.PutRequest{Mode: mode, Key: key, Body: []byte(body), Priority: storage.DefaultPriority}
}

// try enqueues p without a commit, and expects exactly this error.
func (k *keyTest) try(p storage.PutRequest, want error) uint64 {
	k.Helper()
	id, err := k.c.Enqueue(q, p)
	if err != want {
		k.Fatalf("Enqueue of %q with key %q: %v, want %v", p.Body, p.Key, err, want)
	}
	return id
}

func (k *keyTest) add(key, body string) uint64 {
	k.Helper()
	return k.try(keyed(storage.PutAdd, key, body), nil)
}

func (k *keyTest) set(key, body string) uint64 {
	k.Helper()
	return k.try(keyed(storage.PutSet, key, body), nil)
}

func (k *keyTest) setLater(key, body string, delay time.Duration) uint64 {
	k.Helper()
	p := keyed(storage.PutSet, key, body)
	p.Delay = delay
	return k.try(p, nil)
}

func (k *keyTest) wantTaken(key string) {
	k.Helper()
	k.try(keyed(storage.PutAdd, key, "refused"), storage.ErrKeyExists)
}

func (k *keyTest) wantInfo(key string, id uint64, state storage.MessageState) storage.KeyInfo {
	k.Helper()
	info, err := k.c.KeyInfo(q, key)
	if err != nil || info.ID != id || info.State != state {
		k.Fatalf("KeyInfo(%q) = %+v, %v; want message %d, %v", key, info, err, id, state)
	}
	return info
}

func (k *keyTest) wantCancel(key string, want int) {
	k.Helper()
	if n, err := k.c.Cancel(q, key); n != want || (err == nil) != (want > 0) || err != nil && !errors.Is(err, storage.ErrNotFound) {
		k.Fatalf("Cancel(%q) = %d, %v; want %d", key, n, err, want)
	}
}

func (k *keyTest) wantFree(key string) {
	k.Helper()
	if info, err := k.c.KeyInfo(q, key); !errors.Is(err, storage.ErrNotFound) {
		k.Fatalf("KeyInfo(%q) = %+v, %v; want ErrNotFound", key, info, err)
	}
	k.wantCancel(key, 0)
	k.add(key, "again")
	k.wantTaken(key)
}

func (k *keyTest) lease() storage.Pick {
	k.Helper()
	d := reserve(k.T, k.c, storage.ReserveOptions{Lease: time.Hour})
	k.ok(k.c.Commit())
	return storage.Pick{Receipt: d.Receipt}
}

func (k *keyTest) wantJobs(want ...string) {
	k.Helper()
	k.ok(k.c.Commit())
	if got := drain(k.T, k.s, "q"); !slices.Equal(got, want) {
		k.Fatalf("got the jobs %q, want %q", got, want)
	}
}

func TestKeyIsUniqueUntilDone(t *testing.T) {
	inEveryPlace(t, func(k *keyTest) {
		id := k.add("a", "first")
		k.settle()
		k.wantTaken("a")
		k.wantInfo("a", id, storage.Ready)

		p := k.lease()
		k.settle()
		k.wantTaken("a")
		k.wantInfo("a", id, storage.Reserved)
		k.wantCancel("a", 0)

		due := time.Now().Add(time.Minute)
		k.ok(k.c.Fail(q, p, storage.Failure{How: queue.RetryAfterDelay, Delay: time.Minute}))
		k.settle()
		k.wantTaken("a")
		if info := k.wantInfo("a", id, storage.Delayed); !info.Due.Equal(due) || info.Deliveries != 1 {
			k.Fatalf("got %+v, want one delivery and the due time %v", info, due)
		}

		time.Sleep(2 * time.Minute)
		k.settle()
		k.wantTaken("a")
		k.ok(k.c.Requeue(q, k.lease(), 0)) // to the back
		k.settle()
		k.wantTaken("a")
		k.ok(k.c.ReplaceBody(q, k.lease().Receipt, []byte("saved"), 0, time.Time{}))
		k.settle()
		k.wantTaken("a")
		k.wantJobs("saved")
		k.wantFree("a")
	})
}

func TestKeyIsLocalToItsQueue(t *testing.T) {
	inEveryPlace(t, func(k *keyTest) {
		k.try(keyed(storage.PutSet, "", "no key"), nil)
		putReq(k.T, k.c, "other", keyed(storage.PutAdd, "a", "other queue"))
		k.add("aa", "other key")
		k.settle()
		k.wantFree("a")
		k.wantCancel("a", 1)
		k.wantJobs("no key", "other key")
		wantCounts(k.T, k.s, "other", 1, 1, 0)
	})
}

func TestKeyEndsWithItsMessage(t *testing.T) {
	act := func(k *keyTest, do storage.ActionKind, to string) {
		k.ok(k.c.Commit())
		carryOut(k.T, k.s, storage.ActionRequest{Queue: "q", To: to, State: storage.Ready, Do: do, Expect: 1})
	}
	for name, end := range map[string]func(k *keyTest){
		"ack":         func(k *keyTest) { k.ok(k.c.Ack(q, k.lease())) },
		"handled":     func(k *keyTest) { k.ok(k.c.AckFailed(q, k.lease(), []byte("no"))) },
		"burial":      func(k *keyTest) { k.ok(k.c.Fail(q, k.lease(), storage.Failure{How: queue.RetryNever})) },
		"expiry":      func(k *keyTest) { time.Sleep(time.Minute) },
		"cancel":      func(k *keyTest) { k.wantCancel("a", 1) },
		"purge":       func(k *keyTest) { _, err := k.s.Purge(q); k.ok(err) },
		"held purge":  func(k *keyTest) { k.lease(); _, err := k.s.Purge(q); k.ok(err) },
		"bulk delete": func(k *keyTest) { act(k, storage.Delete, "") },
		"move": func(k *keyTest) {
			act(k, storage.Redrive, "other")
			if _, err := k.c.Enqueue([]byte("other"), keyed(storage.PutAdd, "a", "")); err != storage.ErrKeyExists {
				k.Fatalf("add to the message's new queue: %v", err)
			}
		},
	} {
		for _, again := range []bool{false, true} {
			t.Run(fmt.Sprint(name, ",settled=", again), func(t *testing.T) {
				inEveryPlace(t, func(k *keyTest) {
					p := keyed(storage.PutAdd, "a", "first")
					p.Expire = time.Now().Add(time.Minute)
					k.try(p, nil)
					k.settle()
					end(k)
					k.setLater("b", "keeps the queue cold", time.Hour)
					if again {
						k.settle()
					}
					k.wantFree("a")
					k.wantJobs("again")
				})
			})
		}
	}
}

func TestSetKeepsThePlaceOfAReadyMessage(t *testing.T) {
	for _, group := range []string{"", "tenant"} {
		t.Run("group="+group, func(t *testing.T) {
			inEveryPlace(t, func(k *keyTest) {
				job := func(key, body string) storage.PutRequest {
					p := keyed(storage.PutSet, key, body)
					p.Group = group
					return p
				}
				old := job("a", "old")
				old.Expire, old.Trace, old.Lease = time.Now().Add(time.Minute), []byte("old trace"), time.Second
				k.try(job("", "before"), nil)
				id := k.try(old, nil)
				k.try(job("", "after"), nil)
				for i := range 3 {
					k.settle()
					p := job("a", fmt.Sprint("version ", i))
					if p.Flags, p.Trace = 7, []byte("new trace"); i == 1 {
						p.Mode = storage.PutReplace
					}
					if got := k.try(p, nil); got != id {
						k.Fatalf("the ID has changed from %d to %d", id, got)
					}
				}
				k.settle()
				time.Sleep(2 * time.Minute) // the old expiry is gone
				m, err := k.s.Message(q, id, 100)
				if err != nil || m.Key != "a" || m.GroupName != group {
					k.Fatalf("message %d: got %+v, %v, want key a and group %q", id, m, err, group)
				}
				if m.Flags != 7 || string(m.Trace) != "new trace" || !m.Expires.IsZero() {
					k.Fatalf("message %d: got %+v, want flags 7, the new trace and no expiry", id, m)
				}
				if st, _ := k.s.Queue(q); st.TotalItems != 3 || st.Bytes != int64(len("beforeversion 2after")) {
					k.Fatalf("a replacement was counted as a message: %+v", st)
				}
				k.wantJobs("before", "version 2", "after")
			})
		})
	}
}

func TestSetWithAnotherPlaceReplacesTheMessage(t *testing.T) {
	for name, change := range map[string]func(old, p *storage.PutRequest){
		"priority": func(old, _ *storage.PutRequest) { old.Priority = 1 },
		"group":    func(old, _ *storage.PutRequest) { old.Group = "tenant" },
		"delay":    func(_, p *storage.PutRequest) { p.Delay = time.Second },
		"no delay": func(old, _ *storage.PutRequest) { old.Delay = time.Second },
	} {
		t.Run(name, func(t *testing.T) {
			inEveryPlace(t, func(k *keyTest) {
				old, p := keyed(storage.PutSet, "a", "old"), keyed(storage.PutSet, "a", "new")
				change(&old, &p)
				k.try(old, nil)
				k.set("", "other")
				k.settle()
				id := k.try(p, nil)
				k.ok(k.c.Commit())
				time.Sleep(2 * time.Second)
				k.settle()
				k.wantInfo("a", id, storage.Ready)
				k.wantJobs("other", "new")
			})
		})
	}
}

func TestSetWithADelayDebounces(t *testing.T) {
	inEveryPlace(t, func(k *keyTest) {
		for i := range 4 {
			k.setLater("a", "overwritten", 30*time.Second)
			k.setLater("a", fmt.Sprint("version ", i), 30*time.Second)
			k.settle()
			time.Sleep(20 * time.Second)
			k.wantJobs()
			wantCounts(k.T, k.s, "q", 1, 0, 0)
		}
		time.Sleep(11 * time.Second)
		k.wantJobs("version 3")
	})
}

func TestSetNeverChangesARunningJob(t *testing.T) {
	inEveryPlace(t, func(k *keyTest) {
		first := k.set("a", "first")
		p := k.lease()
		k.settle()
		k.try(keyed(storage.PutReplace, "a", "nothing waits"), storage.ErrNotStored)
		second := k.set("a", "second")
		k.settle()
		k.wantInfo("a", second, storage.Ready)

		k.ok(k.c.Release(q, p, time.Second))
		k.settle()
		if id := k.set("a", "third"); id != second || id == first {
			k.Fatalf("set has replaced message %d, want the newest, %d", id, second)
		}
		k.ok(k.c.Commit())
		time.Sleep(2 * time.Second)
		k.wantJobs("third")
	})
}

func TestGroupLimitKeepsASuccessorApart(t *testing.T) {
	inEveryPlace(t, func(k *keyTest) {
		job := func(key, body string) {
			p := keyed(storage.PutSet, key, body)
			p.Group, p.GroupLimit = "account", settings.GroupOrdered
			k.try(p, nil)
		}
		job("a", "first")
		p := k.lease()
		job("a", "second")
		k.settle()
		k.wantJobs()
		k.ok(k.c.Ack(q, p), k.c.Commit())
		k.ok(k.c.Fail(q, k.lease(), storage.Failure{How: queue.RetryAfterDelay, Delay: time.Hour}))
		job("b", "third")
		k.settle()
		k.wantJobs()
		k.wantCancel("a", 1) // also frees the slot that the retry holds
		k.settle()
		k.wantJobs("third")
	})
}

func TestReplacementStartsWithoutAttempts(t *testing.T) {
	for _, delay := range []time.Duration{0, time.Hour} {
		t.Run(fmt.Sprint("retry in ", delay), func(t *testing.T) {
			inEveryPlace(t, func(k *keyTest) {
				set(k.T, k.s, "q", "max_deliveries=2")
				k.set("a", "old")
				k.ok(k.c.Fail(q, k.lease(), storage.Failure{How: queue.RetryAfterDelay, Delay: delay, Text: []byte("no")}))
				k.settle()
				id := k.set("a", "new")
				k.settle()
				if m, err := k.s.Message(q, id, 100); err != nil || m.Deliveries != 0 || len(m.Error) > 0 || !m.First.IsZero() {
					k.Fatalf("message %d: got %+v, %v, want no deliveries, error or time of first delivery", id, m, err)
				}
				k.ok(k.c.Release(q, k.lease(), 0))
				k.wantJobs("new")
			})
		})
	}
}

// Dead letters have no claim on their key, so a redrive can give one key more messages than one read of the tree returns.
func TestManyMessagesWithOneKey(t *testing.T) {
	inEveryPlace(t, func(k *keyTest) {
		const n = 150
		for range n {
			k.add("a", "old")
			buryFirst(k.T, k.c, "no")
		}
		kick(k.T, k.c, n, n)
		k.settle()
		k.wantTaken("a")
		oldest := k.lease()
		for range n - 11 {
			k.lease()
		}
		k.wantCancel("a", 10)
		k.ok(k.c.Release(q, oldest, time.Hour))
		k.settle()
		k.set("a", "new") // replaces the one that waits, behind all that run
		k.settle()
		wantCounts(k.T, k.s, "q", n-10, 1, n-11)
		k.wantJobs("new")
	})
}

func TestCancelRemovesAllThatWait(t *testing.T) {
	inEveryPlace(t, func(k *keyTest) {
		const n = 150
		for range n {
			k.add("a", "old")
			buryFirst(k.T, k.c, "no")
		}
		k.setLater("a", "delayed", time.Hour)
		k.set("b", "stays")
		kick(k.T, k.c, n, n)
		k.settle()
		k.wantCancel("a", n+1)
		k.settle()
		k.wantFree("a")
		k.wantJobs("stays", "again")
	})
}

func TestKeyWithDedup(t *testing.T) {
	inEveryPlace(t, func(k *keyTest) {
		send := func(mode storage.PutMode, body string, want error) uint64 {
			k.Helper()
			p := keyed(mode, "a", body)
			p.Dedup = []byte(body)
			return k.try(p, want)
		}
		send(storage.PutAdd, "one", nil)
		send(storage.PutAdd, "refused", storage.ErrKeyExists)
		send(storage.PutSet, "two", nil)
		send(storage.PutReplace, "three", nil)
		k.settle()
		for mode, body := range map[storage.PutMode]string{storage.PutAdd: "one", storage.PutSet: "two", storage.PutReplace: "three"} {
			if id := send(mode, body, nil); id != 0 {
				k.Fatalf("%q was stored twice", body)
			}
		}
		k.wantJobs("three")
		send(storage.PutAdd, "refused", nil)
		k.wantJobs("refused")
	})
}

func TestReplacementIsNoNewMessageForLimits(t *testing.T) {
	for _, delay := range []time.Duration{0, time.Second} {
		t.Run(fmt.Sprint("delay ", delay), func(t *testing.T) {
			inEveryPlace(t, func(k *keyTest) {
				k.set("a", "12345")
				k.set("b", "12345")
				set(k.T, k.s, "q", "max_items=1", "max_bytes=12")
				k.settle()
				k.wantTaken("a")
				k.try(keyed(storage.PutAdd, "c", ""), storage.ErrPausedOrFull)
				k.setLater("b", "1234567", delay)
				k.try(keyed(storage.PutSet, "b", "12345678"), storage.ErrPausedOrFull)
				set(k.T, k.s, "q", "max_bytes=1")
				k.setLater("b", "123", delay)
				k.ok(k.c.Commit())
				time.Sleep(2 * time.Second)
				k.wantJobs("12345", "123")
			})
		})
	}
}

func TestKeysOfAPausedQueue(t *testing.T) {
	inEveryPlace(t, func(k *keyTest) {
		k.set("a", "stays")
		k.set("b", "canceled")
		pause(k.T, k.s, "q", settings.Pause{Enqueue: true})
		k.settle()
		k.wantTaken("a")
		k.try(keyed(storage.PutSet, "a", "refused"), storage.ErrPausedOrFull)
		k.wantCancel("b", 1)
		k.wantJobs("stays")
	})
}

func TestSetAppliesItsExpiry(t *testing.T) {
	for _, ttl := range []time.Duration{-time.Second, time.Second} {
		t.Run(ttl.String(), func(t *testing.T) {
			inEveryPlace(t, func(k *keyTest) {
				k.set("a", "old")
				k.settle()
				p := keyed(storage.PutSet, "a", "short-lived")
				p.Expire = time.Now().Add(ttl)
				k.try(p, nil)
				k.ok(k.c.Commit())
				k.settle()
				time.Sleep(2 * time.Second)
				wantCounts(k.T, k.s, "q", 0, 0, 0)
				k.wantFree("a")
				if got, _ := k.s.Queue(q); got.DeadExpired != 1 {
					k.Errorf("got %d expired, want 1", got.DeadExpired)
				}
			})
		})
	}
}

func TestBadKeysStoreNothing(t *testing.T) {
	tooLong := strings.Repeat("k", queue.MaxKey+1)
	s := open(t, t.TempDir(), storage.Options{})
	session, before := s.NewSession(), storage.Staged(s)
	_, cancelErr := session.Cancel(q, tooLong)
	_, infoErr := session.KeyInfo(q, tooLong)
	errs := []error{cancelErr, infoErr}
	for _, mode := range []storage.PutMode{storage.PutAdd, storage.PutSet, storage.PutReplace} {
		_, err := session.Enqueue(q, keyed(mode, tooLong, "job"))
		errs = append(errs, err)
	}
	for i, err := range errs {
		if !errors.Is(err, storage.ErrBadOption) {
			t.Errorf("request %d: got %v, want ErrBadOption", i, err)
		}
	}
	if storage.Staged(s) != before {
		t.Error("a record was staged despite the errors")
	}

	withKeys(t, func(k *keyTest) {
		if _, err := k.c.Cancel(q, ""); !errors.Is(err, storage.ErrBadOption) {
			k.Errorf("Cancel without a key: %v", err)
		}
		k.wantFree(strings.Repeat("k", queue.MaxKey))
	})
}
