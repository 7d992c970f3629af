package storage_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/faultfs"
	"qserver/e2e/support/testmode"
	"qserver/storage"
)

// carryOut carries a request out, and returns what became of it.
func carryOut(t *testing.T, s *storage.Store, r storage.ActionRequest) storage.Action {
	t.Helper()
	started, err := s.StartAction(t.Context(), r)
	if err != nil {
		t.Fatal(err)
	}
	var now storage.Action
	waitFor(t, "the end of the action", func() bool {
		now, _ = s.ActionByID(started.ID)
		return now.Ended
	})
	if err := storage.Flush(s); err != nil { // the end is visible before its records are written
		t.Fatal(err)
	}
	return now
}

func TestActionsRedriveAndDelete(t *testing.T) {
	s := open(t, t.TempDir(), storage.Options{})
	c := s.NewSession()
	defer c.Close()
	for i := range 30 {
		bury(t, c, fmt.Sprint("m", i), []string{"timeout", "no user 7", "full"}[i%3])
	}
	groups, err := storage.ErrorGroups(s, q)
	if err != nil {
		t.Fatal(err)
	}
	group := groups[slices.IndexFunc(groups, func(g storage.ErrorGroup) bool { return g.Text == "timeout" })].ErrorClass
	_, err = s.StartAction(t.Context(), storage.ActionRequest{Queue: "q", State: storage.Dead, Expect: 29})
	if e, ok := errors.AsType[*storage.ChangedError](err); !ok || e.Now != 30 {
		t.Errorf("an action that expects 29 of 30 got %v", err)
	}
	if r := carryOut(t, s, storage.ActionRequest{Queue: "q", To: "other", State: storage.Dead, Filter: storage.MessageFilter{ErrorClass: group, HasErrorClass: true}, Expect: 10}); r.Done != 10 || r.Error != "" || r.Left != 0 || r.Failed != 0 {
		t.Errorf("redrive of one error group: got %+v, want 10 done, none left or failed, and no error", r)
	}
	if got := drain(t, s, "other"); len(got) != 10 || got[1] != "m3" {
		t.Errorf("moved %q", got)
	}
	if r := carryOut(t, s, storage.ActionRequest{Queue: "q", Do: storage.Delete, State: storage.Dead, Filter: storage.MessageFilter{Error: "user"}, Expect: -1}); r.Done != 10 {
		t.Errorf("delete by error text: got %+v, want 10 done", r)
	}
	if r := carryOut(t, s, storage.ActionRequest{Queue: "q", State: storage.Dead, Expect: -1}); r.Done != 10 {
		t.Errorf("redrive of the rest: got %+v, want 10 done", r)
	}
	if got := drain(t, s, "q"); len(got) != 10 || got[1] != "m5" {
		t.Errorf("brought back %q", got)
	}
	st, _ := s.Queue(q)
	if st.Dead != 0 || st.TotalItems != 30 || st.TotalPurged != 20 || st.TotalAcked != 10 {
		t.Errorf("after the actions: got %+v, want 0 dead, 30 enqueued, 20 purged and 10 acked", st)
	}
	if groups, err := storage.ErrorGroups(s, nil); len(groups) != 0 || err != nil {
		t.Errorf("groups without dead letters: %+v, %v", groups, err)
	}
}

func TestActionAtARate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := open(t, t.TempDir(), storage.Options{})
		c := s.NewSession()
		defer c.Close()
		for i := range 100 {
			bury(t, c, fmt.Sprint("m", i), "no")
		}
		r, err := s.StartAction(t.Context(), storage.ActionRequest{Queue: "q", State: storage.Dead, Expect: 100, Rate: 10})
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(5050 * time.Millisecond)
		synctest.Wait()
		if r, _ = s.ActionByID(r.ID); r.Done < 50 || r.Done > 52 || r.Ended || r.Left != 100-r.Done {
			t.Errorf("after 5 seconds at 10 a second: %+v", r)
		}
		noErrors(t, s.CancelAction(r.ID))
		synctest.Wait()
		if r, _ = s.ActionByID(r.ID); !r.Ended || r.Error != "stopped" {
			t.Errorf("after CancelAction: got %+v, want it ended with the error stopped", r)
		}
	})
}

// Slow actions may take all places. The error then says which one to stop.
func TestTooManyActions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := open(t, t.TempDir(), storage.Options{})
		c := s.NewSession()
		defer c.Close()
		for range 100 {
			bury(t, c, "m", "no")
		}
		r := storage.ActionRequest{Queue: "q", State: storage.Dead, Expect: -1, Rate: 0.001}
		first, err := s.StartAction(t.Context(), r)
		for range 16 {
			if err == nil {
				_, err = s.StartAction(t.Context(), r)
			}
		}
		if err == nil || !strings.HasSuffix(err.Error(), first.ID) {
			t.Fatalf("the 17th action got %v, want an error that names action %s", err, first.ID)
		}
		noErrors(t, s.CancelAction(first.ID))
		synctest.Wait()
		if _, err := s.StartAction(t.Context(), r); err != nil {
			t.Errorf("after one was stopped: %v", err)
		}
	})
}

func TestDeadTTL(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := open(t, t.TempDir(), storage.Options{})
		setting(t, s, "q", "dead_ttl", "1h")
		c := s.NewSession()
		defer c.Close()
		bury(t, c, "old", "no")
		time.Sleep(30 * time.Minute)
		bury(t, c, "young", "no")
		time.Sleep(32 * time.Minute)
		synctest.Wait()
		if st, _ := s.Queue(q); st.Dead != 1 || st.TotalExpired != 1 {
			t.Errorf("after an hour: %+v", st)
		}
		time.Sleep(30 * time.Minute)
		synctest.Wait()
		if st, _ := s.Queue(q); st.Dead != 0 || st.TotalExpired != 2 {
			t.Errorf("after an hour and a half: %+v", st)
		}
	})
}

// Who starts very many actions at once is told so at once: they don't all look through the dead letters first.
func TestActionsAtOnce(t *testing.T) {
	s := open(t, t.TempDir(), storage.Options{})
	c := s.NewSession()
	defer c.Close()
	bury(t, c, "a", "timeout")
	goOn := storage.HoldSearches(s)
	defer goOn()
	errs := make(chan error)
	for range 17 {
		go func() {
			_, err := s.StartAction(t.Context(), storage.ActionRequest{Queue: "q", State: storage.Dead, Filter: storage.MessageFilter{Error: "none"}, Expect: 1})
			errs <- err
		}()
	}
	if err := <-errs; err == nil || !strings.Contains(err.Error(), "actions are running") {
		t.Errorf("one action too many got %v", err)
	}
	goOn()
	for range 16 {
		if _, ok := errors.AsType[*storage.ChangedError](<-errs); !ok {
			t.Error("an action did not count")
		}
	}
	if r := carryOut(t, s, storage.ActionRequest{Queue: "q", State: storage.Dead, Expect: 1}); r.Done != 1 {
		t.Errorf("after actions that did not begin: %+v", r)
	}
}

// Whoever gives up while the messages are counted does not want them deleted any more.
func TestActionDoesNotBeginForNobody(t *testing.T) {
	for _, state := range []storage.MessageState{storage.Ready, storage.Reserved} {
		s, _ := storeOfAllStates(t)
		ctx, giveUp := context.WithCancel(t.Context())
		giveUp()
		r := storage.ActionRequest{Queue: "q", Do: storage.Delete, State: state, Expect: -1}
		if state == storage.Reserved {
			r.Do = storage.Release
		}
		if _, err := s.StartAction(ctx, r); !errors.Is(err, context.Canceled) || len(s.Actions()) != 0 {
			t.Errorf("%s: got %v, and %d actions", state, err, len(s.Actions()))
		}
	}
}

// What can be done with messages of which state.
func TestActionsOfEveryState(t *testing.T) {
	for _, tt := range []struct {
		name string
		r    storage.ActionRequest
		want string // messages of q and of other, in the order of their delivery; or the error
	}{
		{"redrive ready", storage.ActionRequest{}, "invalid action: these messages are already ready; the destination must be another queue"},
		{"redrive ready to the same", storage.ActionRequest{To: "q"}, "invalid action: these messages are already ready; the destination must be another queue"},
		{"move ready", storage.ActionRequest{To: "other"}, "| first second"},
		{"delete ready", storage.ActionRequest{Do: storage.Delete}, "|"},
		{"delete one", storage.ActionRequest{Do: storage.Delete, Filter: storage.MessageFilter{IDs: []uint64{5}}}, "first |"},
		{"delete by text", storage.ActionRequest{Do: storage.Delete, Filter: storage.MessageFilter{Text: "first"}}, "second |"},
		{"redrive delayed", storage.ActionRequest{State: storage.Delayed}, "later first second |"},
		{"move delayed", storage.ActionRequest{State: storage.Delayed, To: "other"}, "first second | later"},
		{"delete delayed", storage.ActionRequest{State: storage.Delayed, Do: storage.Delete}, "first second |"},
		{"redrive dead", storage.ActionRequest{State: storage.Dead}, "first second user 7 mail |"},
		{"move dead", storage.ActionRequest{State: storage.Dead, To: "other"}, "first second | user 7 mail"},
		{"release reserved", storage.ActionRequest{State: storage.Reserved, Do: storage.Release}, "held first second |"},
		{"release by text", storage.ActionRequest{State: storage.Reserved, Do: storage.Release, Filter: storage.MessageFilter{Text: "trace-3"}}, "held first second |"},
		{"release none", storage.ActionRequest{State: storage.Reserved, Do: storage.Release, Filter: storage.MessageFilter{Text: "x"}}, "first second |"},
		{"delete reserved", storage.ActionRequest{State: storage.Reserved, Do: storage.Delete}, "invalid action: reserved messages can only be released; do that first"},
		{"move reserved", storage.ActionRequest{State: storage.Reserved, To: "other"}, "invalid action: reserved messages can only be released; do that first"},
		{"release ready", storage.ActionRequest{Do: storage.Release}, "invalid action: only reserved messages can be released"},
		{"delete to", storage.ActionRequest{Do: storage.Delete, To: "other"}, "invalid action: only a redrive can have a destination queue"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s, _ := storeOfAllStates(t)
			tt.r.Queue, tt.r.Expect = "q", -1
			if _, err := s.StartAction(t.Context(), tt.r); err != nil {
				if err.Error() != tt.want || !errors.Is(err, storage.ErrBadAction) {
					t.Errorf("got %v, want %s", err, tt.want)
				}
				return
			}
			waitFor(t, "the end of the action", func() bool { return s.Actions()[0].Ended })
			if r := s.Actions()[0]; r.Error != "" || r.Failed != 0 {
				t.Errorf("action %+v: got %+v, want no error or failure", tt.r, r)
			}
			got := strings.TrimSpace(strings.Join(drain(t, s, "q"), " ") + " | " + strings.Join(drain(t, s, "other"), " "))
			if got != tt.want {
				t.Errorf("got %q, want %q", got, tt.want)
			}
		})
	}
}

// A message that is taken back from its holder is not that one's any more: its next ack, which names no message, must not meet another one.
func TestReleasedMessageKeepsItsPlace(t *testing.T) {
	s := open(t, t.TempDir(), storage.Options{})
	c := s.NewSession()
	defer c.Close()
	for _, body := range []string{"first", "second"} {
		put(t, c, "q", body)
		reserve(t, c, storage.ReserveOptions{})
	}
	if r := carryOut(t, s, storage.ActionRequest{Queue: "q", Do: storage.Release, State: storage.Reserved, Filter: storage.MessageFilter{Text: "first"}, Expect: 1}); r.Done != 1 {
		t.Errorf("release by text: got %+v, want 1 done", r)
	}
	if err := c.Ack(q, storage.Pick{}); !errors.Is(err, storage.ErrNotFound) {
		t.Errorf("the ack of the first message got %v", err)
	}
	ack(t, c, "q")
	if got := drain(t, s, "q"); !slices.Equal(got, []string{"first"}) {
		t.Errorf("left are %q", got)
	}
}

// An ack that names a delivery which has ended is over with that: the next one, which names none, is for the next message.
func TestLateAckUsesUpItsPlace(t *testing.T) {
	s := open(t, t.TempDir(), storage.Options{})
	c := s.NewSession()
	defer c.Close()
	put(t, c, "q", "first")
	put(t, c, "q", "second")
	first := reserve(t, c, storage.ReserveOptions{})
	reserve(t, c, storage.ReserveOptions{})
	carryOut(t, s, storage.ActionRequest{Queue: "q", Do: storage.Release, State: storage.Reserved, Filter: storage.MessageFilter{IDs: []uint64{first.ID}}, Expect: 1})
	if err := c.Ack(q, storage.Pick{Receipt: first.Receipt}); !errors.Is(err, storage.ErrNotFound) {
		t.Errorf("the late ack got %v", err)
	}
	ack(t, c, "q")
	if got := drain(t, s, "q"); !slices.Equal(got, []string{"first"}) {
		t.Errorf("left are %q", got)
	}
}

// Messages are moved to and fro and deleted while others take them: each of them ends once, as acked or as deleted.
func TestMovesWhileOthersWork(t *testing.T) {
	const n = 3000
	s := open(t, t.TempDir(), storage.Options{SegmentBytes: 1 << 16, Memory: 1 << 20, Window: 16})
	putMany(t, s, "q", n, 20)
	var wg sync.WaitGroup
	deleted := int64(0)
	acked := make([]atomic.Int32, n+1)
	for i := range 3 {
		wg.Go(func() {
			c := s.NewSession()
			defer c.Close()
			for left := true; left; left = s.Stats().Items > 0 {
				name := []byte{"qr"[i%2]}
				i++
				d, ok, err := c.Reserve(name, storage.ReserveOptions{})
				if err == nil && ok && i%3 > 0 {
					acked[d.ID].Add(1)
					err = c.Ack(name, storage.Pick{Receipt: d.Receipt})
				} else if err == nil && ok {
					err = c.Fail(name, storage.Pick{Receipt: d.Receipt}, storage.Failure{Text: []byte("no")})
				}
				if err = errors.Join(err, c.Commit()); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	for i := 0; s.Stats().Items > 0 && !t.Failed(); i++ {
		r := storage.ActionRequest{Queue: string("qr"[i%2]), To: string("rq"[i%2]), Expect: -1}
		if i%3 == 0 {
			r.Do, r.To, r.Filter = storage.Delete, "", storage.MessageFilter{Text: fmt.Sprintf("m%d", i%9+1)}
		}
		run, err := s.StartAction(t.Context(), r)
		if errors.Is(err, storage.ErrNotFound) {
			continue
		}
		if err != nil {
			t.Fatal(err)
		}
		waitFor(t, "the end of the action", func() bool { run, _ = s.ActionByID(run.ID); return run.Ended })
		if run.Error != "" {
			t.Fatal(run.Error)
		}
		if r.Do == storage.Delete {
			deleted += run.Done
		}
	}
	wg.Wait()
	sum := deleted
	for id := range acked {
		if k := acked[id].Load(); k > 1 {
			t.Errorf("message %d was acked %d times", id, k)
		} else {
			sum += int64(k)
		}
	}
	if sum != n {
		t.Errorf("%d messages were acked or deleted, want %d", sum, n)
	}
	t.Logf("%d deleted, %d moved", deleted, s.Stats().TotalItems-n)
}

func TestPurgeExpected(t *testing.T) {
	s, _ := storeOfAllStates(t)
	_, err := s.PurgeExpected(q, 3)
	if e, ok := errors.AsType[*storage.ChangedError](err); !ok || e.Now != 4 {
		t.Errorf("a purge that expects 3 of 4 got %v", err)
	}
	if got, err := s.PurgeExpected(q, 4); err != nil || got != (storage.Purged{Ready: 2, Delayed: 1, Reserved: 1}) {
		t.Errorf("purged %+v, %v", got, err)
	}
	if got, err := s.PurgeExpected(q, -1); err != nil || got != (storage.Purged{}) {
		t.Errorf("purged %+v of an empty queue, %v", got, err)
	}
	if _, err := s.PurgeExpected([]byte("none"), -1); !errors.Is(err, storage.ErrNotFound) {
		t.Errorf("a purge of no queue got %v", err)
	}
	if st, _ := s.Queue(q); st.Dead != 2 || st.TotalPurged != 4 {
		t.Errorf("queue q: got %+v, want 2 dead and 4 purged", st)
	}
}

// A message that came to a queue after its purge, with an older id, expires also if only the tree has it.
func TestMovedMessageExpires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir, o := t.TempDir(), storage.Options{FS: faultfs.New()}
		s := open(t, dir, o)
		c := s.NewSession()
		putReq(t, c, "to", storage.PutRequest{})
		putReq(t, c, "q", storage.PutRequest{Expire: time.Now().Add(time.Minute)})
		if n, err := s.Purge([]byte("to")); n != 1 || err != nil {
			t.Fatalf("purge of the destination: got %d, %v, want 1", n, err)
		}
		carryOut(t, s, storage.ActionRequest{Queue: "q", To: "to", State: storage.Ready, Expect: 1})
		c.Close()
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
		s = open(t, dir, o)
		time.Sleep(2 * time.Minute)
		synctest.Wait()
		if st, _ := s.Queue([]byte("to")); st.Items != 0 || st.DeadExpired != 1 {
			t.Errorf("destination queue: got %+v, want 0 items and 1 expired", st)
		}
	})
}

// An action leaves the memory to those who enqueue: they would have to wait for the checkpoint.
func TestActionLeavesMemory(t *testing.T) {
	n, memory := testmode.Size[int64](60_000, 15_000), testmode.Size[int64](8<<20, 2<<20)
	s := open(t, t.TempDir(), storage.Options{Memory: memory, Sync: storage.SyncNever})
	putMany(t, s, "q", int(n), 50)
	r, err := s.StartAction(t.Context(), storage.ActionRequest{Queue: "q", To: "other", State: storage.Ready, Expect: n})
	if err != nil {
		t.Fatal(err)
	}
	most := int64(0)
	for ; !r.Ended; r, _ = s.ActionByID(r.ID) {
		most = max(most, s.Stats().MemoryBytes)
		time.Sleep(100 * time.Microsecond)
	}
	if r.Done != n || most > memory/4*3 {
		t.Errorf("%d moved, with up to %d bytes of memory", r.Done, most)
	}
}
