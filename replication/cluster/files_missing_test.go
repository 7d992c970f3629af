package cluster_test

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/faultfs"
	"qserver/e2e/support/testdisk"
	"qserver/replication/cluster"
	"qserver/storage"
	"qserver/storage/offline"
)

// image returns the files of a node, as kill -9 would leave them.
func (m *member) image() testdisk.Image {
	synctest.Wait() // no write is in progress
	image := testdisk.ReadImage(m.g.t, m.dir).Replace(nil, "lock", "cluster/lock")
	fs := m.fs.Clone()
	for _, dir := range []string{"ulog", "cluster", "cluster/log"} {
		names, err := fs.ReadDir("/" + dir)
		if err != nil {
			m.g.t.Fatal(err)
		}
		for _, name := range names {
			if content, err := fs.ReadFile(path.Join("/", dir, name)); err == nil { // otherwise a directory
				image[path.Join(dir, name)] = content
			}
		}
	}
	return image
}

// install gives a stopped node these files.
func (m *member) install(image testdisk.Image) {
	m.g.invariants.Forget(m.at)
	m.dir, m.fs = image.Replace(nil, "ulog/", "cluster/").Write(m.g.t), faultfs.New()
	for _, name := range image.Names("ulog/", "cluster/") {
		m.fs.WriteFile("/"+name, image[name])
		if err := m.fs.MkdirAll(path.Dir("/" + name)); err != nil {
			m.g.t.Fatal(err)
		}
	}
}

// checkImage returns what qserver check reports.
func checkImage(t *testing.T, image testdisk.Image) (problems []string) {
	dir := image.Write(t)
	defer os.RemoveAll(dir)
	report, err := offline.Check(dir, nil)
	for _, p := range report.Problems {
		problems = append(problems, p.What)
	}
	if err != nil {
		t.Fatal(err)
	}
	if len(problems) > 0 {
		return problems
	}
	if err := cluster.CheckFiles(dir, &report.Extent); errors.Is(err, storage.ErrCorrupt) {
		return []string{err.Error()}
	} else if err != nil {
		t.Fatal(err)
	}
	return nil
}

// TestAnyFileCanBeMissing commits messages on A and B only, and loses files of B. Only B can then be elected by B and C, so it must
// either have all messages or refuse to start. The intact nodes keep running, and serve all messages when A returns.
func TestAnyFileCanBeMissing(t *testing.T) {
	var older testdisk.Image
	var images []testdisk.Image
	var a, b, c, total int
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 3, storage.SyncEnqueue, *seed)
		fill := func(n int) {
			for range n {
				g.store(fmt.Sprint(total, strings.Repeat("x", 20_000)))
				total++
			}
			time.Sleep(2 * time.Second) // the followers apply and sync them
		}
		g.agree()
		a = slices.Index(g.all, g.leader())
		b, c = (a+1)%3, (a+2)%3
		fill(2)
		g.all[c].end(false)
		older = g.all[b].image()
		g.all[a].end(false) // for a later term
		g.all[a].start()
		fill(8)
		time.Sleep(time.Minute) // the log is retained for a while after the first snapshots
		g.compactLog("a")
		total += 4
		if _, store := g.all[b].now(); store.Checkpoint(t.Context()) != nil {
			t.Fatal("no checkpoint")
		}
		fill(14)
		for _, m := range g.all {
			images = append(images, m.image())
		}
	})
	losses := append(images[b].Losses(older),
		testdisk.Loss{Name: "nothing", Image: images[b]},
		testdisk.Loss{Name: "no store", Image: images[b].Replace(nil, "tree", "ulog/")},
		testdisk.Loss{Name: "older store", Image: images[b].Replace(older, "tree", "ulog/")},
		testdisk.Loss{Name: "older cluster", Image: images[b].Replace(older, "cluster/")})
	unjoined := maps.Clone(images[b])
	dir := t.TempDir()
	if err := openAlone(t, dir).Close(); err != nil {
		t.Fatal(err)
	}
	unjoined["cluster/identity"] = testdisk.ReadImage(t, dir)["cluster/identity"]
	losses = append(losses, testdisk.Loss{Name: "identity from before joining", Image: unjoined})
	for _, loss := range losses {
		t.Run(loss.Name, func(t *testing.T) {
			problems := checkImage(t, loss.Image)
			synctest.Test(t, func(t *testing.T) {
				next := 0
				g := newGroup(t, 3, storage.SyncEnqueue, *seed, func(m *member) {
					image := images[next]
					if next == b {
						image = loss.Image
					} else if next == a {
						m.g.wires.set(true, m.links(true, true)...)
					}
					m.install(image)
					next++
				})
				refused := false
				select {
				case <-g.all[b].done:
					refused = true
					if err := g.all[b].ended; !errors.Is(err, storage.ErrCorrupt) {
						t.Errorf("B has exited with %v, want %v", err, storage.ErrCorrupt)
					}
					g.all[b].done = nil
				case <-time.After(4 * time.Second):
				}
				if refused != (len(problems) > 0) || refused && loss.Name == "nothing" {
					t.Errorf("the start returns %v, and the check reports %q", g.all[b].ended, problems)
				}
				g.heal()
				time.Sleep(2 * time.Second)
				if _, store := g.leader().now(); store.Stats().Items != int64(total) {
					t.Errorf("the cluster has %d of %d messages", store.Stats().Items, total)
				}
			})
		})
	}
}

// After a snapshot, a node's Raft log ends before its store until new entries arrive. That is no corruption, however
// often it restarts.
func TestPowerCutsAfterSnapshotAreNoDamage(t *testing.T) {
	settled(t, func(t *testing.T, g *group, _ *member, followers []*member) {
		m := followers[0]
		g.store("before")
		g.agree()
		m.end(false)
		g.compactLog("a")
		g.compactLog("b")
		before := g.logged(snapshotSent)
		for range 3 {
			m.start()
			g.awaitRecords(m, time.Minute)
			if problems := checkImage(t, m.image()); len(problems) > 0 {
				t.Errorf("the check reports %q", problems)
			}
			m.end(true)
		}
		if g.logged(snapshotSent) == before {
			t.Error("no snapshot was sent")
		}
		m.start()
	})
}
