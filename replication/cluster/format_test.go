package cluster_test

import (
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/faultfs"
	"qserver/storage"
)

func TestNewClusterStartsInAutomaticFormat(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		if _, store := newGroup(t, 3, storage.SyncAlways, *seed).leader().now(); store.Format() != 4 {
			t.Errorf("the first leader serves clients in format %d", store.Format())
		}
	})
}

func TestEveryMemberCanHoldBackTheFormat(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 3, storage.SyncAlways, *seed, func(m *member) { m.maxFormat = 2 })
		want := func(format int, heldBy string) {
			t.Helper()
			time.Sleep(5 * time.Second)
			for _, m := range g.all {
				if node, _ := m.now(); node != nil {
					if s := node.Status(t.Context()); s.Format != format || s.FormatHeldBy != heldBy {
						t.Fatalf("%s: format %d, held by %q; want %d, %q", m.at, s.Format, s.FormatHeldBy, format, heldBy)
					}
				}
			}
		}
		restart := func(m *member, maxFormat int) {
			m.end(false)
			m.maxFormat = maxFormat
			m.start()
			time.Sleep(3 * time.Second)
		}
		g.leader()
		time.Sleep(time.Second)
		restart(g.all[0], 4)
		restart(g.all[1], 4)
		want(2, "server3:7001 (-max-format 2)")
		g.all[2].end(false)
		want(2, "server3:7001 (unreachable)")

		follower := g.all[0]
		if g.leader() == follower {
			follower = g.all[1]
		}
		_, store := follower.now()
		store.NoteReader("7", 2)
		restart(g.all[2], 4)
		want(2, follower.at+" (slave 7)")
		store.NoteReader("7", 3)
		want(3, follower.at+" (slave 7)")
		store.NoteReader("7", 4)
		want(4, "")

		late := &member{g: g, at: "server4:7001", dir: t.TempDir(), fs: faultfs.New(), maxFormat: 2}
		g.all = append(g.all, late)
		late.start()
		time.Sleep(time.Second)
		node, _ := g.leader().now()
		if err := node.Add(t.Context(), late.at); err == nil || !strings.Contains(err.Error(), "does not accept (-max-format 2)") {
			t.Errorf("adding a node that is held at format 2: %v", err)
		}
		restart(late, 4)
		if err := node.Add(t.Context(), late.at); err != nil {
			t.Fatal(err)
		}
		want(4, "")
	})
}

func TestNonVoterHoldsBackTheFormat(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 3, storage.SyncAlways, *seed, func(m *member) { m.maxFormat = 2 })
		g.agree()
		voters, late := g.all, &member{g: g, at: "server4:7001", dir: t.TempDir(), fs: faultfs.New()}
		g.all = append(g.all, late)
		late.start()
		time.Sleep(time.Second)
		g.require(g.leader().addMember(late))
		late.end(false) // before it has caught up
		for _, m := range voters {
			m.end(false)
			m.maxFormat = 4
			m.start()
			time.Sleep(5 * time.Second)
		}
		if listed, voter := g.membership(late); !listed || voter {
			t.Fatalf("listed %v, voter %v; want a non-voter", listed, voter)
		}
		node, store := g.leader().now()
		if s := node.Status(t.Context()); s.Format != 2 || s.FormatHeldBy != "server4:7001 (unreachable)" {
			t.Fatalf("format %d, held by %q; want 2, held by the non-voter", s.Format, s.FormatHeldBy)
		}
		g.require(g.leader().removeMember(late))
		time.Sleep(5 * time.Second)
		if store.Format() != 4 {
			t.Errorf("format %d after its removal, want 4", store.Format())
		}
	})
}

func TestFormat5NeedsEveryMemberAtThatMoment(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 3, storage.SyncAlways, *seed)
		g.agree()
		leader := g.leader()
		node, store := leader.now()
		follower := g.all[slices.IndexFunc(g.all, func(m *member) bool { return m != leader })]
		restartFollower := func(maxFormat int) {
			follower.end(false)
			follower.maxFormat = maxFormat
			follower.start()
			time.Sleep(5 * time.Second)
		}
		wantRefused := func(reason string) {
			t.Helper()
			want := follower.at + " (" + reason + ")"
			if got, err := node.ActivateFormat(5); got != want || err != nil {
				t.Errorf("got %q and %v, want %q", got, err, want)
			}
		}

		_, followerStore := follower.now()
		followerStore.NoteReader("7", 4)
		wantRefused("slave 7 (disconnected)")
		restartFollower(4)
		wantRefused("-max-format 4")
		if s := node.Status(t.Context()); s.FormatHeldBy != "" {
			t.Errorf("the status says that %s holds the format back", s.FormatHeldBy)
		}
		restartFollower(5)

		// Two requests share one wait for a frozen member, and other clients do not wait.
		thaw := follower.freeze()
		start := time.Now()
		var requests sync.WaitGroup
		for range 2 {
			requests.Go(func() { wantRefused("unreachable") })
			time.Sleep(time.Second)
		}
		g.require(store.SetSchedule(storage.Schedule{Name: "bystander", Queue: "q", Line: "@yearly"}))
		bystander := time.Since(start)
		requests.Wait()
		if all := time.Since(start); bystander >= all || all > 3500*time.Millisecond {
			t.Errorf("the bystander finished after %v and the requests after %v, want about 2s and 3s", bystander, all)
		}

		thaw()
		g.agree()
		if node, store = g.leader().now(); store.Format() != 4 {
			t.Fatalf("format %d after the refusals, want 4", store.Format())
		}
		if blockers, err := node.ActivateFormat(5); blockers != "" || err != nil || store.Format() != 5 {
			t.Errorf("got format %d, %q and %v, want format 5", store.Format(), blockers, err)
		}
	})
}

func TestCutOffLeaderBlamesNoMemberForTheFormat(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 3, storage.SyncAlways, *seed)
		g.agree()
		leader := g.leader()
		for _, m := range g.all {
			if m != leader {
				defer m.freeze()()
			}
		}

		if blockers, err := leader.running().ActivateFormat(5); !errors.Is(err, storage.ErrReadOnly) {
			t.Errorf("got %q and %v, want ErrReadOnly", blockers, err)
		}
	})
}
