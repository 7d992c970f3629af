package cluster_test

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/faultfs"
	"qserver/storage"
)

// After a restore, nodes return with the data of the old cluster. Wherever qserver cluster runs, it must not advise to discard the new data.
func TestAdviceSparesTheLiveCluster(t *testing.T) {
	const discard = "empty data directory"
	for _, tt := range []struct {
		name         string
		stale, live  int    // running nodes
		onOld, onNew string // in the advice that a node of the old and of the new cluster gives
		discarded    int    // nodes that each of them says to empty
	}{
		{"one stale node", 1, 2, "this node is the stale one", discard, 1},
		{"the others started empty", 1, 2, "may be the only copy", discard, 1},
		{"neither has a leader", 1, 1, "Delete nothing", "Delete nothing", 0},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := newGroup(t, 3, storage.SyncEnqueue, *seed)
				useAndStop := func() {
					g.roles()
					for _, m := range g.all {
						m.end(false)
					}
				}
				useAndStop()
				var old []func()
				for _, m := range g.all {
					fs, dir := m.fs, m.dir
					old = append(old, func() { m.fs, m.dir = fs, dir })
					m.fs, m.dir = faultfs.New(), t.TempDir()
					m.start()
				}
				useAndStop()
				running := g.all[:tt.stale+tt.live]
				for i, m := range running {
					if i < tt.stale {
						old[i]()
					}
					m.start()
				}
				time.Sleep(5 * time.Second)
				for m, want := range map[*member]string{running[0]: tt.onOld, running[len(running)-1]: tt.onNew} {
					s, err := m.check()
					if err == nil {
						t.Fatalf("the check passes on %s", m.at)
					}
					said, discarded := err.Error(), 0
					for _, status := range s.Members {
						said += "\n" + status.Address + ": " + status.Error + "; " + status.Advice
						if strings.Contains(status.Advice, "empty") && !strings.Contains(status.Error, "is not responding") {
							if discarded++; status.Address != running[0].at {
								t.Errorf("%s advises to empty %s", m.at, status.Address)
							}
						}
					}
					if !strings.Contains(said, want) || strings.Contains(said, "cluster recover") || discarded != tt.discarded {
						t.Errorf("%s says:\n%s\nwant %q, no recovery, and %d nodes to empty", m.at, said, want, tt.discarded)
					}
				}
			})
		})
	}
}

// One node was recovered into a cluster of its own, and the two others return. They elect a leader, which does not make theirs the right data.
func TestAdviceOnSplitBrain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 3, storage.SyncEnqueue, *seed)
		leader, recovered, _ := g.roles()
		recovered.end(false)
		recovered.fs, recovered.dir = faultfs.New(), t.TempDir()
		recovered.g = &group{t: t, wires: g.wires, all: []*member{recovered}}
		recovered.start()
		recovered.g.store("after the recovery")
		if got := leader.sees(recovered); !strings.Contains(got.Advice, "two clusters") || strings.Contains(got.Advice, "empty") {
			t.Errorf("the old cluster reports %+v", got)
		}
	})
}

// A node that was restored while the others keep running has not lost its data, and gets no snapshot.
func TestRestoredNodeIsNotReportedAsEmpty(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 3, storage.SyncEnqueue, *seed)
		leader, restored, _ := g.roles()
		restored.end(false)
		restored.fs, restored.dir = faultfs.New(), t.TempDir()
		store, err := storage.Open(restored.dir, storage.Options{FS: disk{restored.fs, restored}, SegmentBytes: 64 << 10, MinFreeDisk: 1})
		if err != nil {
			t.Fatal(err)
		}
		c := store.NewSession()
		_, err = c.Enqueue(queueName(0), storage.PutRequest{Body: []byte("restored")})
		err = errors.Join(err, c.Commit())
		c.Close()
		if err := errors.Join(err, store.Close()); err != nil {
			t.Fatal(err)
		}
		restored.start()
		time.Sleep(2 * time.Second)
		if got := leader.sees(restored); !strings.Contains(got.Error, "messages of its own") || !strings.Contains(got.Advice, "restore") {
			t.Errorf("the leader reports %+v", got)
		}
	})
}
