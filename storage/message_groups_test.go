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
	"qserver/storage/settings"
)

// fillGroups enqueues each messages in each of n groups, whose names are format with their number, and returns the ID of the last.
func fillGroups(t testing.TB, s *storage.Store, format string, n, each int) (last uint64) {
	t.Helper()
	c := s.NewSession()
	defer c.Close()
	for i := range n * each {
		group := format
		if strings.Contains(format, "%d") {
			group = fmt.Sprintf(format, i/each)
		}
		var err error
		if last, err = c.Enqueue(q, storage.PutRequest{Body: []byte("a job"), Group: group}); err == nil && (i%1000 == 0 || i == n*each-1) {
			err = c.Commit()
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	return last
}

// holdGroup leaves an ordered group with a retry that is due in an hour, and one message behind it. No other message may be deliverable.
func holdGroup(t *testing.T, s *storage.Store, group string) (retry uint64) {
	t.Helper()
	c := s.NewSession()
	defer c.Close()
	for range 2 {
		putReq(t, c, "q", storage.PutRequest{Group: group, GroupLimit: settings.GroupOrdered})
	}
	d := reserve(t, c, storage.ReserveOptions{})
	noError(t, errors.Join(c.Fail(q, storage.Pick{}, storage.Failure{Text: []byte("HTTP 503")}), c.Commit()))
	return d.ID
}

func describeGroups(t *testing.T, s *storage.Store, limit int) string {
	t.Helper()
	groups, complete, err := s.MessageGroups(q, limit)
	noError(t, err)
	var b strings.Builder
	for _, g := range groups {
		fmt.Fprintf(&b, "%s:%d/%d/%s", g.Name, g.Ready, g.Reserved, g.Limit)
		if g.Partial {
			b.WriteString("/partial")
		}
		if g.Full {
			b.WriteString("/full")
		}
		if m := g.HeldBy; m != nil {
			fmt.Fprintf(&b, "/held by %d %s %v", m.ID, m.Error, time.Until(m.Due).Round(time.Hour))
		}
		b.WriteString(" ")
	}
	return fmt.Sprint(b.String(), complete)
}

func TestMessageGroupsListsRunningHeldAndWaitingGroups(t *testing.T) {
	dir := t.TempDir()
	s := open(t, dir, storage.Options{})
	want := func(limit int, want string) {
		t.Helper()
		if got := describeGroups(t, s, limit); got != want {
			t.Errorf("got  %s\nwant %s", got, want)
		}
	}
	if _, _, err := s.MessageGroups(q, 10); !errors.Is(err, storage.ErrNotFound) {
		t.Errorf("without a queue: %v", err)
	}
	set(t, s, "q", "backoff=fixed:1h", "group_limit=2")
	holdGroup(t, s, "order")
	if st, _ := s.Queue(q); !st.GroupsFull || st.HeldGroups != 1 {
		t.Errorf("the health is %+v", st.Health)
	}
	fillGroups(t, s, "running", 1, 5)
	c := s.NewSession()
	reserve(t, c, storage.ReserveOptions{})
	reserve(t, c, storage.ReserveOptions{})
	fillGroups(t, s, "waiting", 1, 9)
	put(t, c, "q", "ungrouped")
	want(10, "waiting:9/0/2 running:3/2/2/full order:1/0/ordered/full/held by 1 HTTP 503 1h0m0s true")
	want(2, "waiting:9/0/2 order:1/0/ordered/full/held by 1 HTTP 503 1h0m0s false")
	if st, _ := s.Queue(q); st.GroupsFull {
		t.Error("the groups are full, although one waits")
	}

	ack(t, c, "q")
	ack(t, c, "q")
	c.Close()
	noError(t, s.Close())
	s = open(t, dir, storage.Options{})
	carryOut(t, s, storage.ActionRequest{Queue: "q", Do: storage.Delete, Expect: 1, Filter: storage.MessageFilter{GroupName: "order"}})
	want(10, "waiting:9/0/2 running:3/0/2 order:0/0/ordered/full/held by 1 HTTP 503 1h0m0s true") // only the retry has the name

	_, err := s.PurgeExpected(q, -1)
	noError(t, err)
	fillGroups(t, s, "waiting", 1, 1)
	want(10, "waiting:1/0/2 true")
}

func TestMessageGroupsFindsFloodsAmongSmallGroups(t *testing.T) {
	s := open(t, t.TempDir(), storage.Options{Sync: storage.SyncNever})
	small := testmode.Size(10_000, 3000)
	fillGroups(t, s, "small%d", small, 4)
	fillGroups(t, s, "second", 1, small)
	fillGroups(t, s, "flood", 1, 3*small)
	for _, budget := range []int64{200 << 10, 128 << 20} {
		groups, complete, err := storage.MessageGroupsWithin(s, q, 5, budget)
		noError(t, err)
		if len(groups) != 5 || complete || groups[0].Name != "flood" || groups[1].Name != "second" {
			t.Fatalf("budget %d: complete: %v, %+v", budget, complete, groups)
		}
		for i, g := range groups {
			all := int64([]int{3 * small, small, 4, 4, 4}[i])
			if g.Ready > all || g.Ready == 0 {
				t.Errorf("budget %d: got %+v, want 1 to %d ready", budget, g, all)
			}
			if !g.Partial && g.Ready != all {
				t.Errorf("budget %d: got the complete count %+v, want %d ready", budget, g, all)
			}
			if want := budget < 1<<20; i < 2 && g.Partial != want {
				t.Errorf("budget %d: got %+v, want partial: %v", budget, g, want)
			}
		}
	}
}

func TestGroupFilterReadsOnlyItsGroup(t *testing.T) {
	s := open(t, t.TempDir(), storage.Options{})
	set(t, s, "q", "backoff=fixed:1h")
	c := s.NewSession()
	defer c.Close()
	for _, group := range []string{"a", "b"} { // one reserved, one dead and one delayed message each
		for _, how := range []queue.Retry{queue.RetryNever, 0} {
			putReq(t, c, "q", storage.PutRequest{Group: group})
			d := reserve(t, c, storage.ReserveOptions{})
			noError(t, errors.Join(c.Fail(q, storage.Pick{Receipt: d.Receipt}, storage.Failure{How: how}), c.Commit()))
		}
		putReq(t, c, "q", storage.PutRequest{Group: group})
		reserve(t, c, storage.ReserveOptions{})
	}
	putMany(t, s, "q", 100, 1)
	fillGroups(t, s, "other%d", 50, 20)
	fillGroups(t, s, "a", 1, 6)
	putReq(t, c, "q", storage.PutRequest{Group: "a", Priority: 65535})
	f := storage.MessageFilter{GroupName: "a"}
	for state, want := range map[storage.MessageState]int{storage.Ready: 7, storage.Delayed: 1, storage.Reserved: 1, storage.Dead: 1} {
		all, searched := list(t, s, state, f, 3)
		n, err := s.CountMessages(t.Context(), q, state, f)
		if n != int64(want) || err != nil {
			t.Errorf("%v: counted %d, %v, want %d", state, n, err, want)
		}
		if len(all) != want || all[0].GroupName != "a" {
			t.Errorf("%v: listed %+v, want %d of group a", state, all, want)
		}
		if searched > 8 {
			t.Errorf("%v: searched %d messages, want at most 8", state, searched)
		}
	}
	if a := carryOut(t, s, storage.ActionRequest{Queue: "q", To: "slow", Filter: f, Expect: 7}); a.Done != 7 {
		t.Errorf("move of group a: got %+v, want 7 done", a)
	}
	if page, err := s.Messages(context.Background(), []byte("slow"), storage.Ready, f, "", 10); len(page.Messages) != 7 || err != nil {
		t.Errorf("the destination has %d messages of the group: %v", len(page.Messages), err)
	}
	if st, _ := s.Queue(q); st.Ready != 1100 {
		t.Errorf("%d messages are left", st.Ready)
	}
}

func TestActionKeepsItsGroupOverARestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		s := open(t, dir, smallLog)
		fillGroups(t, s, "other%d", 20, 1)
		fillGroups(t, s, "%41/é", 1, 10)
		a, err := s.StartAction(t.Context(), storage.ActionRequest{Queue: "q", Do: storage.Delete, Expect: 10, Rate: 1, Filter: storage.MessageFilter{GroupName: "%41/é"}})
		noError(t, err)
		wantProgress(t, s, a.ID, 2500*time.Millisecond, 3, 7, false)
		noError(t, s.Close())
		s = open(t, dir, smallLog)
		wantProgress(t, s, a.ID, time.Minute, 10, 0, true)
		wantCounts(t, s, "q", 20, 20, 0)
	})
}

func TestBadGroupFilterIsRefused(t *testing.T) {
	s := open(t, t.TempDir(), storage.Options{})
	putMany(t, s, "q", 1, 1)
	for group, want := range map[string]error{strings.Repeat("a", 129): storage.ErrBadOption, "\xff": storage.ErrBadOption} {
		f := storage.MessageFilter{GroupName: group}
		_, listed := s.Messages(context.Background(), q, storage.Ready, f, "", 1)
		_, counted := s.CountMessages(t.Context(), q, storage.Ready, f)
		_, started := s.StartAction(t.Context(), storage.ActionRequest{Queue: "q", Do: storage.Delete, Expect: -1, Filter: f})
		if !errors.Is(listed, want) || !errors.Is(counted, want) || !errors.Is(started, want) || len(s.Actions()) > 0 {
			t.Errorf("got %v, %v and %v; want %v", listed, counted, started, want)
		}
	}
}

// The search takes more than one transaction, because it passes more than checkpoint.SearchRows rows.
func TestMessageByIDAmongManyGroups(t *testing.T) {
	s := open(t, t.TempDir(), storage.Options{Sync: storage.SyncNever})
	n := testmode.Size(102_000, 2000)
	fillGroups(t, s, "g%d", n, 1)
	for id := uint64(1); id <= 12; id++ {
		m, err := s.Message(q, id, 10)
		if m.ID != id || err != nil {
			t.Fatalf("message %d: %+v, %v", id, m, err)
		}
		if m, err = s.MessageInGroup(q, m.GroupName, id, 10); m.ID != id || err != nil {
			t.Fatalf("message %d in its group: %+v, %v", id, m, err)
		}
	}
	_, missing := s.Message(q, 1<<40, 10)
	_, elsewhere := s.MessageInGroup(q, "g5", 1, 10)
	if !errors.Is(missing, storage.ErrNotFound) || !errors.Is(elsewhere, storage.ErrNotFound) {
		t.Errorf("a missing message: %v; one of another group: %v", missing, elsewhere)
	}
	ids := []uint64{1, 2, 3, 1000, uint64(n), 1 << 40}
	if all, _ := list(t, s, storage.Ready, storage.MessageFilter{IDs: ids}, 100); len(all) != 5 {
		t.Errorf("found %d of 5 messages", len(all))
	}
	if all, searched := list(t, s, storage.Ready, storage.MessageFilter{IDs: ids, GroupName: "g1"}, 100); len(all) != 1 || searched != 1 {
		t.Errorf("in one group, found %d messages among %d", len(all), searched)
	}
}
