package cluster_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"qserver/e2e/support/testmode"
	"qserver/replication/cluster"
)

// running waits while the member reopens its store, and returns its node.
func (m *member) running() *cluster.Node {
	for range 1000 {
		if node, _ := m.now(); node != nil {
			return node
		}
		time.Sleep(time.Millisecond)
	}
	m.g.t.Fatalf("%s is not running", m.at)
	return nil
}

// ready is the cluster's part of /readyz.
func (m *member) ready() error {
	node := m.running()
	if err := node.Stalled(); err != nil || node.HasLeader() {
		return err
	}
	return cluster.ErrNoLeader
}

// request forwards an HTTP request to the leader, and returns the status.
func (m *member) request(ctx context.Context, path string, body io.Reader) int {
	w := httptest.NewRecorder()
	if leader := m.running().Leader(); leader != nil {
		leader.ServeHTTP(w, httptest.NewRequestWithContext(ctx, http.MethodPost, path, body))
	}
	return w.Code
}

// serves returns nil if new memcached and HTTP clients reach the leader through m.
func (m *member) serves() error {
	ctx, cancel := context.WithTimeout(m.g.t.Context(), 10*time.Second)
	defer cancel()
	conn, _, err := m.running().Connect(ctx, cluster.Client{Address: m.at})
	if conn == nil {
		return err
	}
	conn.Close()
	if status := m.request(ctx, "/", nil); status != http.StatusOK {
		return fmt.Errorf("HTTP status %d", status)
	}
	return nil
}

// wantService checks readiness first, because that must not depend on clients.
func (g *group) wantService(want bool, members ...*member) {
	g.t.Helper()
	for _, m := range members {
		if ready, serves := m.ready(), m.serves(); (ready == nil) != want || (serves == nil) != want {
			g.t.Errorf("%s: readiness reports %v, and clients get %v; want service: %t", m.at, ready, serves, want)
		}
	}
	g.store("job")
}

func TestSlowOrSilentNode(t *testing.T) {
	firewall := func(f filter, in, out bool) func(*member) {
		return func(m *member) { m.g.wires.filter(f, m.links(in, out)...) }
	}
	for i, tt := range []struct {
		name   string
		fault  func(*member)
		frozen bool
	}{
		{"frozen", func(m *member) { m.freeze() }, true},
		{"high latency", func(m *member) { m.g.wires.setDelay(60*time.Millisecond, m.links(true, true)...) }, false},
		{"accepts no new connection", firewall(dropNew, true, false), false},
		{"opens no new connection", firewall(dropNew, false, true), false},
		{"incoming connections are silent", firewall(dropAll, true, false), false},
		{"outgoing connections are silent", firewall(dropAll, false, true), false},
		{"receives nothing", func(m *member) { cut(m.g, m.links(true, false)) }, false},
		{"sends nothing", func(m *member) { cut(m.g, m.links(false, true)) }, false},
		{"latency above the timeout", func(m *member) { m.g.wires.setDelay(2*time.Second, m.links(true, true)...) }, false},
	} {
		if testmode.Reduced() && i > 2 {
			break
		}
		for _, role := range []string{"leader", "follower"} {
			t.Run(role+"/"+tt.name, func(t *testing.T) {
				settled(t, func(t *testing.T, g *group, sick *member, healthy []*member) {
					if role == "follower" {
						sick, healthy[0] = healthy[0], sick
					}
					goroutines := runtime.NumGoroutine()
					tt.fault(sick)
					time.Sleep(20 * time.Second)
					for range testmode.Size(10, 4) {
						g.wantService(true, healthy...)
						if !tt.frozen && sick.ready() == nil {
							g.wantService(true, sick)
						}
						healthy[0].running().Status(t.Context())
						time.Sleep(5 * time.Second)
					}
					for _, m := range healthy {
						if open := g.wires.descriptors(m.at); open > 45 {
							t.Errorf("%s has %d descriptors", m.at, open)
						}
					}
					// The simulation cannot stop a frozen node from starting goroutines.
					if more := runtime.NumGoroutine() - goroutines; more > 200 && !tt.frozen {
						t.Errorf("%d more goroutines", more)
					}
					g.heal()
					time.Sleep(10 * time.Second)
					g.wantService(true, g.all...)
				})
			})
		}
	}
}

// dns resolves each name to itself.
type dns struct {
	delay atomic.Int64
	fails atomic.Bool
}

func (d *dns) lookup(_ context.Context, host string) ([]string, error) {
	for begin := time.Now(); time.Since(begin) < time.Duration(d.delay.Load()); {
		time.Sleep(50 * time.Millisecond)
	}
	if d.fails.Load() {
		return nil, errors.New("DNS is down")
	}
	return []string{host}, nil
}

func TestDNSOutage(t *testing.T) {
	for name, delay := range map[string]time.Duration{"failing": 0, "slow": 350 * time.Millisecond, "silent": 10 * time.Second} {
		t.Run(name, func(t *testing.T) {
			names := new(dns)
			settled(t, func(t *testing.T, g *group, leader *member, followers []*member) {
				names.fails.Store(true)
				for _, m := range followers { // they forget each other's addresses
					m.end(false)
					m.start()
					g.agree()
					time.Sleep(2 * time.Second)
				}
				names.fails.Store(false)
				time.Sleep(11 * time.Second)
				warnings := g.logged("using its last known address")
				names.delay.Store(int64(delay))
				names.fails.Store(name != "slow")
				time.Sleep(15 * time.Second)
				g.wantService(true, g.all...)
				leader.freeze()
				time.Sleep(5 * time.Second)
				g.wantService(true, followers...)
				if name != "slow" && g.logged("using its last known address") == warnings {
					t.Error("the outage was not logged")
				}
				names.delay.Store(0)
				time.Sleep(time.Second)
			}, func(m *member) { m.dns = names })
		})
	}
}

// A node that starts during the outage knows no address, but still gets heartbeats.
func TestFollowerSaysWhyItCannotForward(t *testing.T) {
	settled(t, func(t *testing.T, g *group, leader *member, followers []*member) {
		m := followers[0]
		status := func() cluster.MemberStatus {
			members := leader.running().Status(t.Context()).Members
			return members[slices.IndexFunc(members, func(s cluster.MemberStatus) bool { return s.Address == m.at })]
		}
		m.end(false)
		m.dns.fails.Store(true)
		m.start()
		time.Sleep(20 * time.Second)
		want := "cannot forward clients to the leader " + leader.at + ": DNS is down"
		if got := g.logged("cannot forward clients"); got != 1 {
			t.Errorf("logged %d times, want once", got)
		}
		if got := status(); got.Error != "it "+want || got.State != cluster.StateFaulty || m.running().ReachesLeader() {
			t.Errorf("status: %+v", got)
		}
		if err := m.ready(); fmt.Sprint(err) != want {
			t.Errorf("readiness: %v", err)
		}
		begin := time.Now()
		if err := m.serves(); !errors.Is(err, cluster.ErrNoLeader) || err.Error() != "no leader: "+want || time.Since(begin) > time.Second {
			t.Errorf("a client gets %v after %v", err, time.Since(begin))
		}
		if g.leader() != leader {
			t.Error("one follower's fault has replaced the leader")
		}
		m.dns.fails.Store(false)
		time.Sleep(3 * time.Second)
		if got := status(); got.State != cluster.StateOK || g.logged("serves new clients again") != 1 {
			t.Errorf("the recovery was not reported: %+v", got)
		}
		g.wantService(true, m)
	}, func(m *member) { m.dns = new(dns) })
}

func TestFollowerReportsLeaderAtConnectionLimit(t *testing.T) {
	var crowded atomic.Pointer[member]
	settled(t, func(t *testing.T, g *group, leader *member, followers []*member) {
		m := followers[0]
		for _, limited := range []*member{leader, followers[1], leader} {
			crowded.Store(limited)
			time.Sleep(100 * time.Millisecond) // a running probe ends
			g.require(m.ready())
			if err := m.running().LeaderAccepts(); (err != nil) != (limited == leader) {
				t.Errorf("%s is at its limit and %s leads: got %v", limited.at, leader.at, err)
			}
		}
		g.require(leader.running().TransferLeadership(m.at))
		g.agree()
		g.require(m.running().LeaderAccepts())
	}, func(m *member) {
		m.accepts = func() error {
			if crowded.Load() == m {
				return errors.New("too many connections")
			}
			return nil
		}
	})
}

func TestLeaderStaysIfNoFollowerCouldLead(t *testing.T) {
	settled(t, func(t *testing.T, g *group, leader *member, followers []*member) {
		elections := g.logged("this server leads the cluster")
		for _, m := range followers {
			g.wires.filter(dropNew, m.links(false, true)...)
		}
		time.Sleep(30 * time.Second)
		g.wantService(false, followers...)
		if g.leader() != leader || g.logged("this server leads the cluster") != elections || elections == 0 {
			t.Error("the leader has changed")
		}
	})
}

func TestOnlySilentForwardedConnectionsAreClosed(t *testing.T) {
	for _, f := range []filter{dropNew, dropAll} {
		settled(t, func(t *testing.T, g *group, leader *member, followers []*member) {
			conn, _, err := followers[0].running().Connect(t.Context(), cluster.Client{})
			g.require(err)
			defer conn.Close()
			g.wires.filter(f, link{followers[0].at, leader.at})
			time.Sleep(30 * time.Second)
			if _, err := io.WriteString(conn, "x"); (err != nil) != (f == dropAll) {
				t.Errorf("filter %d: a write returns %v", f, err)
			}
		})
	}
}

func TestCallsToSilentLeaderEnd(t *testing.T) {
	for name, fault := range map[string]func(*member) func(){
		"frozen":      (*member).freeze,
		"powered off": func(m *member) func() { return cut(m.g, m.links(true, true)) },
	} {
		t.Run(name, func(t *testing.T) {
			settled(t, func(t *testing.T, g *group, leader *member, followers []*member) {
				m, node := followers[0], followers[0].running()
				var wg sync.WaitGroup
				call := func(name string, limit time.Duration, f func(context.Context)) {
					wg.Go(func() {
						ctx, cancel := context.WithTimeout(t.Context(), limit)
						defer cancel()
						if f(ctx); ctx.Err() != nil {
							t.Errorf("%s took over %v", name, limit)
						}
					})
				}
				call("a response", 7*time.Second, func(ctx context.Context) { m.request(ctx, "/stream", nil) })
				time.Sleep(time.Second)
				fault(leader)
				call("a request", 6*time.Second, func(ctx context.Context) { m.request(ctx, "/", nil) })
				call("a readiness check", time.Second, func(context.Context) { m.ready() })
				call("a status request", 4*time.Second, func(ctx context.Context) { node.Status(ctx) })
				call("a drain", 5*time.Second, func(ctx context.Context) { node.Drain(ctx, time.Second) })
				call("a new client", 4*time.Second, func(ctx context.Context) {
					if conn, _, err := node.Connect(ctx, cluster.Client{}); conn != nil {
						conn.Close()
					} else if err != nil {
						t.Errorf("a client did not reach the next leader: %v", err)
					}
				})
				wg.Wait()
				g.heal()
				time.Sleep(3 * time.Second)
			})
		})
	}
}

func TestChangeSentToFrozenLeaderEnds(t *testing.T) {
	settled(t, func(t *testing.T, g *group, leader *member, followers []*member) {
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Second)
		defer cancel()
		leader.freeze()
		w, r := httptest.NewRecorder(), httptest.NewRequestWithContext(ctx, http.MethodPost, cluster.MembersPath+"?address=new:7001", nil)
		if followers[0].running().ChangeHandler().ServeHTTP(w, r); ctx.Err() != nil || w.Code == http.StatusOK {
			t.Errorf("got status %d; the client's deadline: %v", w.Code, ctx.Err())
		}
	})
}

func TestFrozenFollowerHoldsNoRequests(t *testing.T) {
	for _, deposed := range []bool{false, true} {
		settled(t, func(t *testing.T, g *group, leader *member, followers []*member) {
			ctx, cancel := context.WithCancel(t.Context())
			rest, upload := io.Pipe()
			go followers[0].request(ctx, "/", io.MultiReader(strings.NewReader("first part"), rest))
			go followers[0].request(ctx, "/stream", nil)
			time.Sleep(10 * time.Second)
			before := leader.forwarded.requests.Load()
			if followers[0].freeze(); deposed {
				g.require(leader.running().TransferLeadership(followers[1].at))
			}
			time.Sleep(10 * time.Second)
			if after := leader.forwarded.requests.Load(); before != 2 || after != 0 {
				t.Errorf("%d requests in progress before the freeze and %d after, want 2 and 0", before, after)
			}
			cancel()
			upload.Close()
			g.heal()
			time.Sleep(3 * time.Second)
		})
	}
}

// Callers that give up leave their dials behind.
func TestBurstOfCallsToSilentNode(t *testing.T) {
	settled(t, func(t *testing.T, g *group, leader *member, followers []*member) {
		m := followers[0]
		g.wires.filter(dropAll, link{m.at, leader.at})
		for range 300 {
			ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
			m.request(ctx, "/", nil)
			cancel()
			ctx, cancel = context.WithTimeout(t.Context(), time.Millisecond)
			m.running().CaughtUp(ctx)
			cancel()
		}
		if open := g.wires.descriptors(m.at); open > 100 {
			t.Errorf("%d descriptors", open)
		}
		time.Sleep(10 * time.Second)
	})
}

func TestFrozenFollowerDelaysNoOtherProbe(t *testing.T) {
	settled(t, func(t *testing.T, g *group, leader *member, followers []*member) {
		node, frozen := leader.running(), followers[0].running().Via()
		followers[0].freeze()
		var wg sync.WaitGroup
		defer wg.Wait()
		for range 50 {
			wg.Go(func() { node.FollowerAlive(t.Context(), frozen) })
		}
		time.Sleep(time.Millisecond)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if !node.FollowerAlive(ctx, followers[1].running().Via()) {
			t.Error("the healthy follower counts as gone")
		}
	})
}
