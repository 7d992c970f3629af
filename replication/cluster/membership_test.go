package cluster_test

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/faultfs"
	"qserver/e2e/support/testmode"
	"qserver/replication/cluster"
	"qserver/storage"
)

// simulateMembers runs a scenario on an idle cluster whose nodes are all up to date.
func simulateMembers(t *testing.T, size int, scenario func(g *group, leader *member, followers []*member)) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, size, storage.SyncAlways, *seed)
		g.agree()
		leader := g.leader()
		scenario(g, leader, slices.DeleteFunc(slices.Clone(g.all), func(m *member) bool { return m == leader }))
	})
}

// requestChange sends a request to a node's HTTP API, as qserver cluster does.
func (m *member) requestChange(method, path string, target *member) error {
	node, _ := m.now()
	w := httptest.NewRecorder()
	node.ChangeHandler().ServeHTTP(w, httptest.NewRequest(method, path+"?address="+target.at, nil))
	switch {
	case w.Code == http.StatusOK:
		return nil
	case w.Code >= 500 && strings.Contains(w.Body.String(), "outcome unknown"):
		return fmt.Errorf("%w: %s", storage.ErrUnknownOutcome, w.Body)
	}
	return fmt.Errorf("%d: %s", w.Code, w.Body)
}

func (m *member) addMember(target *member) error {
	return m.requestChange(http.MethodPost, cluster.MembersPath, target)
}

func (m *member) removeMember(target *member) error {
	return m.requestChange(http.MethodDelete, cluster.MembersPath, target)
}

// storeMessage enqueues a message of size bytes.
func (m *member) storeMessage(size int) error {
	_, store := m.now()
	c := store.NewSession()
	defer c.Close()
	if _, err := c.Enqueue([]byte("probe"), storage.PutRequest{Body: make([]byte, size)}); err != nil {
		return err
	}
	return c.Commit()
}

func (g *group) require(err error) {
	g.t.Helper()
	if err != nil {
		g.t.Fatal(err)
	}
}

// membership returns what the leader's configuration says about a node.
func (g *group) membership(m *member) (listed, voter bool) {
	g.t.Helper()
	node, _ := g.leader().now()
	for _, s := range node.Status(g.t.Context()).Members {
		if s.Address == m.at {
			return true, s.Voter
		}
	}
	return false, false
}

// restartEmpty restarts a node with an empty disk.
func (m *member) restartEmpty() {
	m.end(true)
	m.fs = faultfs.New()
	m.g.require(os.RemoveAll(m.dir))
	m.start()
}

// makeSpare turns a follower into an empty node that waits to be added.
func (m *member) makeSpare() {
	m.end(true)
	m.g.require(m.g.leader().removeMember(m))
	time.Sleep(time.Second)
	m.restartEmpty()
	time.Sleep(time.Second)
}

// endRemoved stops a node that may have exited because it was removed.
func (m *member) endRemoved() {
	m.stop <- false
	<-m.done
	if errors.Is(m.ended, cluster.ErrRemoved) {
		m.ended = nil
	}
	m.end(false)
}

// outages are the ways in which a follower can be down. Each returns the function that ends it.
var outages = map[string]func(*member) func(){
	"killed":      kill,
	"partitioned": func(m *member) func() { return cut(m.g, m.links(true, true)) },
	"disk hangs": func(m *member) func() { // it still responds to heartbeats
		free := make(chan struct{})
		m.hang(free)
		return func() { close(free) }
	},
}

// TestRemoveWithNodeDown: a removal succeeds if and only if a working majority remains, even if a node failed an instant earlier.
func TestRemoveWithNodeDown(t *testing.T) {
	for _, tt := range []struct {
		size, down, target int // the first followers are down
		allowed            bool
	}{{3, 1, 1, false}, {3, 1, 0, true}, {4, 1, 1, true}, {5, 2, 2, false}} {
		for name, fail := range outages {
			if testmode.Reduced() && tt.size > 3 {
				continue
			}
			t.Run(fmt.Sprintf("%+v/%s", tt, name), func(t *testing.T) {
				simulateMembers(t, tt.size, func(g *group, leader *member, followers []*member) {
					target := followers[tt.target]
					defer target.endRemoved()
					l := g.load()
					time.Sleep(100 * time.Millisecond)
					for _, m := range followers[:tt.down] {
						defer fail(m)()
					}
					time.AfterFunc(100*time.Millisecond, l.halt)
					result := make(chan error, 1)
					go func() { result <- leader.removeMember(target) }()
					select {
					case err := <-result:
						if (err == nil) != tt.allowed || errors.Is(err, storage.ErrUnknownOutcome) {
							g.t.Errorf("remove: %v", err)
						}
					case <-time.After(time.Minute):
						g.t.Fatal("remove does not return")
					}
					time.Sleep(time.Second)
					if listed, _ := g.membership(target); listed == tt.allowed {
						g.t.Errorf("still a member: %v", listed)
					}
					g.require(g.leader().storeMessage(1))
					l.end()
				})
			})
		}
	}
}

// TestConcurrentRemovals: with one of four nodes down, either removal is safe, but not both.
func TestConcurrentRemovals(t *testing.T) {
	simulateMembers(t, 4, func(g *group, leader *member, followers []*member) {
		followers[0].end(true)
		var errs [2]error
		var wg sync.WaitGroup
		for i, m := range followers[1:] {
			defer m.endRemoved()
			wg.Go(func() { errs[i] = leader.removeMember(m) })
		}
		wg.Wait()
		if (errs[0] == nil) == (errs[1] == nil) {
			g.t.Errorf("want one success, got %v", errs)
		}
		g.require(g.leader().storeMessage(1))
	})
}

// crashBeforePromotion adds spare as a new node, and kills it once it has caught up, but has no vote yet. The others die with it.
func (g *group) crashBeforePromotion(leader, spare *member, others ...*member) {
	for voter := true; voter; { // until it is caught before its promotion
		spare.makeSpare()
		g.pause(time.Second)
		g.require(leader.addMember(spare))
		for applied := 0; applied < 3; time.Sleep(10 * time.Millisecond) {
			g.require(leader.storeMessage(1))
			if _, store := spare.now(); store != nil && !store.Empty() {
				applied++
			}
		}
		node, _ := leader.now()
		node.BetweenChanges(func() { // a promotion that has already checked the voters cannot foresee their failure
			if _, voter = g.membership(spare); !voter {
				for _, m := range append([]*member{spare}, others...) {
					m.end(true)
				}
			}
		})
	}
}

// TestPromotionWithNodeDown: a new node that catches up and then fails gets no vote. It would make two of four voters unreachable.
func TestPromotionWithNodeDown(t *testing.T) {
	simulateMembers(t, 4, func(g *group, leader *member, followers []*member) {
		spare := followers[0]
		g.crashBeforePromotion(leader, spare, followers[1])
		time.Sleep(5 * time.Second)
		g.require(g.leader().storeMessage(1))
		spare.start()
		followers[1].start()
		g.agree()
	})
}

// TestInterruptedChange partitions the leader from the other voters at each log entry of a membership change. The response must be true, and
// the cluster must end with one voter per address.
func TestInterruptedChange(t *testing.T) {
	for action, entries := range map[string]int32{"remove": 2, "add": 2, "replace": 4} {
		for at := range entries {
			for _, delivered := range []bool{true, false} {
				t.Run(fmt.Sprintf("%s/entry %d/delivered %v", action, at, delivered), func(t *testing.T) {
					simulateMembers(t, 4, func(g *group, leader *member, followers []*member) {
						target := followers[0]
						if action == "add" {
							target.makeSpare()
						}
						links := slices.DeleteFunc(leader.links(true, !delivered), func(l link) bool { return l.from == target.at || l.to == target.at })
						var syncs atomic.Int32
						leader.fs.Inject(func(o faultfs.Op) error {
							if o.Kind == faultfs.Sync && syncs.Add(1) == at+1 {
								g.wires.set(true, links...)
								time.AfterFunc(3*time.Second, g.heal)
							}
							return nil
						})
						interruptedChange(g, action, followers[1], target)
					})
				})
			}
		}
	}
}

func interruptedChange(g *group, action string, via, target *member) {
	var err error
	switch action {
	case "remove":
		target.end(true)
		err = via.removeMember(target)
	case "add":
		err = via.addMember(target)
	case "replace":
		target.restartEmpty()
	}
	time.Sleep(6 * time.Second)
	listed, _ := g.membership(target)
	if changed := listed != (action == "remove"); changed != (err == nil) && !errors.Is(err, storage.ErrUnknownOutcome) {
		g.t.Errorf("changed: %v, but the response was: %v", changed, err)
	}
	if action != "remove" {
		if !listed {
			g.require(g.leader().addMember(target))
		}
		g.agree()
	}
	g.require(g.leader().storeMessage(1))
}

// A node that has restarted does not know which of its entries are committed, including the one that added it.
func TestRemovedNonVoterExitsAfterRestart(t *testing.T) {
	simulateMembers(t, 4, func(g *group, leader *member, followers []*member) {
		spare := followers[0]
		g.crashBeforePromotion(leader, spare)
		time.Sleep(2 * time.Second)
		g.require(leader.removeMember(spare))
		time.Sleep(30 * time.Second) // until the leader no longer tries to tell it

		spare.start()
		time.Sleep(10 * time.Second)
		spare.mu.Lock()
		defer spare.mu.Unlock()
		if !errors.Is(spare.ended, cluster.ErrRemoved) {
			g.t.Errorf("it has ended with %v, want %v", spare.ended, cluster.ErrRemoved)
		}
		spare.ended = nil
	})
}

// TestLateTransfer: a leadership transfer that times out can still take effect, so it must not be reported as refused.
func TestLateTransfer(t *testing.T) {
	simulateMembers(t, 3, func(g *group, leader *member, followers []*member) {
		g.settle() // the leader refuses a target that has confirmed no entry since its snapshot
		defer cut(g, followers[0].links(true, false))()
		if err := leader.requestChange(http.MethodPost, cluster.LeaderPath, followers[0]); !errors.Is(err, storage.ErrUnknownOutcome) {
			g.t.Errorf("got %v, want an unknown outcome", err)
		}
		g.require(g.leader().storeMessage(1))
	})
}

// TestOneSnapshotAfterUncommittedTail: a leader dies with many uncommitted entries, and returns to a leader that joined later. The snapshot that
// it gets ends before its own log did.
func TestOneSnapshotAfterUncommittedTail(t *testing.T) {
	simulateMembers(t, 4, func(g *group, old *member, followers []*member) {
		late := followers[0]
		late.makeSpare()
		heal := cut(g, old.links(true, true))
		if old.storeMessage(6<<20) == nil {
			g.t.Fatal("a partitioned leader stored a message")
		}
		time.Sleep(time.Second)
		old.end(true)
		node, _ := g.leader().now()
		g.require(node.CompactLog()) // the new node's log begins here
		g.require(g.leader().addMember(late))
		heal()
		time.Sleep(3 * time.Second)
		g.require(g.leader().requestChange(http.MethodPost, cluster.LeaderPath, late))
		g.require(g.leader().storeMessage(1))
		time.Sleep(3 * time.Second) // until the previous leader has made its last attempt to send entries
		old.start()
		g.agree()
		_, first := old.now()
		for i := range 5 {
			g.require(late.storeMessage(1))
			g.agree()
			if _, store := old.now(); store != first { // installing a snapshot reopens the store
				g.t.Fatalf("write %d caused another snapshot", i)
			}
		}
	})
}

func TestAdmissionSucceedsIfTheReplacedMemberRemains(t *testing.T) {
	simulateMembers(t, 3, func(g *group, _ *member, followers []*member) {
		const accepted = "the leader is adding this server"
		before := g.logged(accepted)

		// The slow link leaves time to lose the majority between the admission and the removal.
		defer g.heal()
		followers[0].slowLinks(100_000)
		followers[0].restartEmpty()
		for begin := time.Now(); g.logged("a member has lost its data") == 0; time.Sleep(100 * time.Microsecond) {
			if time.Since(begin) > time.Minute {
				g.t.Fatal("the empty node was not admitted")
			}
		}
		followers[1].freeze()
		time.Sleep(10 * time.Second)

		if g.logged(accepted) == before {
			g.t.Error("the admitted node got a refusal")
		}
	})
}
