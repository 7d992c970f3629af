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

func TestNewMemberMustAcceptTheFormat(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 3, storage.SyncAlways, *seed)
		g.agree()
		node, _ := g.leader().now()
		if blockers, err := node.ActivateFormat(5); blockers != "" || err != nil {
			t.Fatalf("activating format 5: got %q and %v", blockers, err)
		}

		late := &member{g: g, at: "server4:7001", dir: t.TempDir(), fs: faultfs.New(), maxFormat: 4}
		g.all = append(g.all, late)
		late.start()
		time.Sleep(time.Second)
		if err := node.Add(t.Context(), late.at); err == nil || !strings.Contains(err.Error(), "does not accept (-max-format 4)") {
			t.Errorf("adding a node that is held at format 4: %v", err)
		}

		late.end(false)
		late.maxFormat = 5
		late.start()
		time.Sleep(3 * time.Second)
		g.require(node.Add(t.Context(), late.at))
		time.Sleep(5 * time.Second)
		if _, store := late.now(); store.Format() != 5 {
			t.Errorf("the new member has format %d, want 5", store.Format())
		}
	})
}

func TestNonVoterHoldsBackTheFormat(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 3, storage.SyncAlways, *seed)
		g.agree()
		late := &member{g: g, at: "server4:7001", dir: t.TempDir(), fs: faultfs.New()}
		g.all = append(g.all, late)
		late.start()
		time.Sleep(time.Second)
		g.require(g.leader().addMember(late))
		late.end(false) // before it has caught up
		time.Sleep(5 * time.Second)
		if listed, voter := g.membership(late); !listed || voter {
			t.Fatalf("listed %v, voter %v; want a non-voter", listed, voter)
		}
		node, store := g.leader().now()
		if blockers, err := node.ActivateFormat(5); blockers != "server4:7001 (unreachable)" || err != nil {
			t.Fatalf("got %q and %v, want the non-voter", blockers, err)
		}
		g.require(g.leader().removeMember(late))
		if blockers, err := node.ActivateFormat(5); store.Format() != 5 {
			t.Errorf("after its removal: got format %d, %q and %v, want format 5", store.Format(), blockers, err)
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
		g.require(store.SetRecurringJob(storage.RecurringJob{Name: "bystander", Queue: "q", Line: "@yearly"}))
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
