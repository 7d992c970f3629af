package storage_test

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/faultfs"
	"qserver/e2e/support/testmode"
	"qserver/storage"
	"qserver/storage/queue"
	"qserver/storage/settings"
)

// version is a set of the key "a". Without a limit, it has no group.
func version(body string, limit settings.GroupLimit) storage.PutRequest {
	p := keyed(storage.PutSet, "a", body)
	if limit != 0 {
		p.Group, p.GroupLimit = "g", limit
	}
	return p
}

// runVersion enqueues and reserves "v1" on a connection of its own.
func (k *keyTest) runVersion(limit settings.GroupLimit, lease time.Duration) (*storage.Session, storage.Pick) {
	worker := k.s.NewSession()
	putReq(k.T, k.c, "q", version("v1", limit))
	return worker, storage.Pick{Receipt: reserve(k.T, worker, storage.ReserveOptions{Lease: lease}).Receipt}
}

func (k *keyTest) sleep(d time.Duration) {
	k.ok(k.c.Commit())
	time.Sleep(d)
	synctest.Wait()
}

func TestSupersededVersionIsNotRetried(t *testing.T) {
	type ending func(c *storage.Session, p storage.Pick) error
	report := func(e queue.Report) ending {
		return func(c *storage.Session, p storage.Pick) error { return c.End(q, p, e) }
	}
	endings := []struct {
		name     string
		failures int64
		end      ending
	}{
		{"backoff", 1, report(queue.Report{Error: []byte("no")})},
		{"delay", 1, report(storage.ReleaseAfter(time.Second))},
		{"no delay", 1, report(queue.Report{Retry: queue.RetryAfterDelay})},
		{"release", 0, report(storage.ReleaseAfter(0))},
		{"back", 0, report(queue.Report{Cause: queue.CauseReleased, Position: settings.PositionBack})},
		{"requeue", 0, report(queue.Report{Cause: queue.CauseRequeued, Delay: time.Second})},
		{"cas", 0, func(c *storage.Session, p storage.Pick) error {
			return c.ReplaceBody(q, p.Receipt, nil, 0, time.Time{})
		}},
		{"retry in place", 1, func(c *storage.Session, p storage.Pick) error {
			return c.RetryInPlace(q, p.Receipt, nextRun("retry", 0), []byte("no"))
		}},
		{"lapse", 1, func(c *storage.Session, p storage.Pick) error { return c.Touch(q, p, time.Second) }},
		{"close", 1, func(c *storage.Session, _ storage.Pick) error { c.Close(); return nil }},
	}
	for _, successor := range []struct {
		name  string
		limit settings.GroupLimit
		then  func(k *keyTest)
		left  []string
	}{
		{"waiting", 0, func(*keyTest) {}, []string{"v2"}},
		{"ordered", settings.GroupOrdered, func(*keyTest) {}, []string{"v2"}},
		{"updated", 1, func(k *keyTest) { k.try(version("v3", 1), nil) }, []string{"v3"}},
		{"canceled", 1, func(k *keyTest) { k.wantCancel("a", 1) }, nil},
		{"running", 0, func(k *keyTest) { k.lease() }, nil},
		{"done", 0, func(k *keyTest) { k.wantJobs("v2") }, nil},
		{"dead", 0, func(k *keyTest) { buryFirst(k.T, k.c, "no") }, nil},
		{"expired", settings.GroupOrdered, func(k *keyTest) { k.sleep(6 * time.Second) }, nil},
	} {
		t.Run(successor.name, func(t *testing.T) {
			withKeys(t, func(k *keyTest) {
				set(k.T, k.s, "q", "backoff=fixed:1s")
				for _, e := range endings {
					k.Log(e.name)
					worker, p := k.runVersion(successor.limit, 0)
					v2 := version("v2", successor.limit)
					v2.Expire = time.Now().Add(5 * time.Second)
					k.try(v2, nil)
					successor.then(k)
					before, _ := k.s.Queue(q)
					k.ok(e.end(worker, p), worker.Commit())
					k.sleep(3 * time.Second)
					k.wantJobs(successor.left...)
					if st, _ := k.s.Queue(q); st.FailedAttempts-before.FailedAttempts != e.failures || st.TotalHandled-before.TotalHandled != e.failures {
						k.Fatalf("got %+v after %+v, want %d more failures", st, before, e.failures)
					}
				}
			})
		})
	}
}

func TestSupersededVersionAfterARestart(t *testing.T) {
	for _, limit := range []settings.GroupLimit{0, 1, settings.GroupOrdered} {
		for _, lease := range []time.Duration{0, 2 * time.Second} {
			t.Run(fmt.Sprint(limit, ",", lease), func(t *testing.T) {
				inEveryPlace(t, func(k *keyTest) {
					worker, _ := k.runVersion(limit, lease)
					k.try(version("v2", limit), nil)
					k.settle()
					worker.Close()
					k.sleep(3 * time.Second)
					k.wantJobs("v2")
				})
			})
		}
	}
}

// A planned stop ends a delivery without a lease itself, so it does not depend on a live successor.
func TestStopRemovesASupersededVersion(t *testing.T) {
	for _, stop := range []func(k *keyTest){keyPlaces["cold"], func(k *keyTest) { k.ok(k.s.StepDown(testMaster), k.s.Promote()) }} {
		withKeys(t, func(k *keyTest) {
			k.runVersion(0, 0)
			k.set("a", "v2")
			k.wantJobs("v2")
			stop(k)
			wantCounts(k.T, k.s, "q", 0, 0, 0)
		})
	}
}

func TestLatestVersionSurvivesBesideRedrivenOnes(t *testing.T) {
	inEveryPlace(t, func(k *keyTest) {
		for range 2 {
			k.add("a", "dead")
			buryFirst(k.T, k.c, "no")
		}
		kick(k.T, k.c, 2, 2)
		urgent := version("v2", 0)
		urgent.Priority = 1
		k.try(urgent, nil)
		v2 := k.lease()
		k.set("a", "v3")
		v3 := k.lease()
		k.sleep(storage.LeaseWindow)
		k.settle()
		k.ok(k.c.Release(q, v2, 0), k.c.Release(q, v3, 0))
		k.wantJobs("v3")
	})
}

func TestOnlyAStoredSetSupersedes(t *testing.T) {
	inEveryPlace(t, func(k *keyTest) {
		first := version("v1", 0)
		first.Dedup = []byte("once")
		k.try(first, nil)
		p := k.lease()
		k.try(first, nil)
		expired := version("expired", 0)
		expired.Expire = time.Now()
		k.try(expired, nil)
		k.wantTaken("a")
		k.try(keyed(storage.PutReplace, "a", "refused"), storage.ErrNotStored)
		putReq(k.T, k.c, "other", version("moved", 0))
		carryOut(k.T, k.s, storage.ActionRequest{Queue: "other", To: "q", Expect: 1})
		k.settle()
		k.ok(k.c.Release(q, p, 0))
		buryFirst(k.T, k.c, "no")
		k.wantJobs("moved")

		k.add("a", "added while v1 was dead")
		k.ok(k.c.Commit())
		kick(k.T, k.c, 1, 1)
		p = k.lease()
		k.settle()
		k.ok(k.c.Release(q, p, 0))
		k.wantJobs("v1", "added while v1 was dead")
	})
}

// The log ends after each record in turn, on a replica that is promoted.
func TestSupersededVersionAtEveryRecord(t *testing.T) {
	withKeys(t, func(k *keyTest) {
		worker, _ := k.runVersion(1, 0)
		var log modelReplica
		k.ok(log.fetch(k.s))
		start := len(log.backlog)
		putReq(k.T, k.c, "q", version("v2", 1))
		worker.Close()
		k.ok(storage.Flush(k.s), log.fetch(k.s))
		var got []string
		for n := start; n <= len(log.backlog); n++ {
			p := modelReplica{s: open(k.T, k.TempDir(), storage.Options{Master: testMaster}), backlog: log.backlog}
			k.ok(p.deliver(n), p.s.Promote())
			k.sleep(time.Second)
			got = append(got, strings.Join(drain(k.T, p.s, "q"), " "))
		}
		if want := []string{"v1", "v1 v2", "v2", "v2", "v2"}; !slices.Equal(got, want) {
			k.Fatalf("got %q, want %q", got, want)
		}
	})
}

func TestSupersededVersionAfterAPowerCut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		openOn := func(fs *faultfs.FS) *keyTest {
			k := &keyTest{T: t, dir: t.TempDir()}
			k.open(storage.Options{FS: rooted{fs, k.dir}, Sync: storage.SyncEnqueue, SegmentBytes: 16 << 10})
			return k
		}
		fs := faultfs.New()
		k := openOn(fs)
		worker, p := k.runVersion(1, 0)
		start := fs.Len()
		putReq(t, k.c, "q", version("v2", 1))
		stored := fs.Len()
		k.ok(worker.Release(q, p, time.Second), worker.Commit(), storage.Abandon(k.s))
		for r := fs.Replay(); r.Next(); {
			if r.N() < start {
				continue
			}
			for _, policy := range faultfs.Policies() {
				k := openOn(r.Crash(policy, testmode.Seed(t)))
				k.sleep(2 * time.Second)
				if got := strings.Join(drain(t, k.s, "q"), " "); got == "" || r.N() >= stored && got != "v2" {
					t.Fatalf("before operation %d, policy %d: got %q", r.N(), policy, got)
				}
				k.ok(k.s.Close())
			}
		}
	})
}

// docs/job-keys.md bounds the wait of a debounced job by putting the minute into its key.
func TestDebounceByTheMinute(t *testing.T) {
	withKeys(t, func(k *keyTest) {
		const step = 10
		pending := map[int]bool{} // the seconds of the changes that no job has seen
		change := func(second int) {
			k.setLater(fmt.Sprint("page3-", second/60), "", 30*time.Second)
			pending[second] = true
		}
		jobs := 0
		for second := 0; second < 300; second += step {
			_, running := get(k.T, k.c, "q")
			if running {
				jobs++
				clear(pending)
			}
			if second <= 120 || second == 150 { // the last change meets the running job of its own key
				change(second)
			}
			if running {
				ack(k.T, k.c, "q")
			}
			if pending[second-90] {
				k.Fatalf("at second %d, these changes still wait: %v", second, slices.Sorted(maps.Keys(pending)))
			}
			k.sleep(step * time.Second)
		}
		if jobs != 4 {
			k.Errorf("got %d jobs, want one for each of three minutes, and one for the last change", jobs)
		}
	})
}
