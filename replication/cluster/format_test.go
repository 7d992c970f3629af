package cluster_test

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/internal/testsupport/faultfs"
	"qserver/storage"
)

func TestNewClusterStartsInNewestFormat(t *testing.T) {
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
