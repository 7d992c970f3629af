package qserver

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"qserver/cmd/qserver/servertest"
)

// fakeNode is a proxy that answers stats as a cluster's node does.
type fakeNode struct {
	address          string
	stats            atomic.Value // the response
	frozen           atomic.Bool  // it stops reading
	probes, commands atomic.Int32
}

func (n *fakeNode) report(role, leader string) {
	n.stats.Store(fmt.Sprintf("STAT cluster_role %s\r\nSTAT cluster_leader %s\r\nEND\r\n", role, leader))
}

// fakeCluster returns nodes with these roles, and a client that lists them all.
func fakeCluster(t *testing.T, roles ...string) (c *Client, nodes []*fakeNode) {
	target := servertest.Start(t).Addr()
	var addresses []string
	for _, role := range roles {
		node := new(fakeNode)
		node.report(role, "first")
		node.address = listen(t, func(client net.Conn) { node.serve(t.Context(), client, target) })
		nodes, addresses = append(nodes, node), append(addresses, node.address)
	}
	return connect(t, strings.Join(addresses, ",")+"?timeout=60&retry=0"), nodes
}

func (n *fakeNode) serve(ctx context.Context, client net.Conn, target string) {
	server, err := net.Dial("tcp", target)
	if err != nil {
		return
	}
	defer server.Close()
	go io.Copy(client, server)

	r := bufio.NewReader(client)
	for line, err := r.ReadString('\n'); err == nil; line, err = r.ReadString('\n') {
		switch {
		case n.frozen.Load():
			<-ctx.Done()
			return
		case line == "stats\r\n":
			n.probes.Add(1)
			io.WriteString(client, n.stats.Load().(string))
			continue
		case strings.HasPrefix(line, "m"):
			n.commands.Add(1)
		}
		io.WriteString(server, line)
	}
}

// openAt gives the client an idle connection to a host that is old enough to search, however slow the machine is.
func openAt(t *testing.T, c *Client, host int) *conn {
	cn := must(c.connect(t.Context(), endpoint{host, c.config.hosts[host]}, time.Minute, time.Minute, true))
	cn.askedAt = cn.askedAt.Add(-minSearchPause)
	c.pool.keep(cn)
	return cn
}

func TestSearchBacksOffUntilTheLeaderChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s searchSchedule
		claim := func() bool {
			_, due := s.claim(&conn{role: "follower"})
			return due
		}
		for _, leader := range []string{"first", "second"} {
			follower := &conn{role: "follower", leader: leader}
			for _, seconds := range []time.Duration{0, 1, 2, 4, 8, 16, 32, 60, 60} {
				start, want := time.Now(), seconds*time.Second
				for s.note(follower); !claim(); {
					time.Sleep(50 * time.Millisecond)
				}
				if got := time.Since(start); got < want*3/4 || got > want {
					t.Errorf("under the %s leader, the pause was %v, want about %v", leader, got, want)
				}
			}
		}

		s.note(&conn{role: "leader", leader: "second"})
		for range 3 {
			if !claim() {
				t.Error("a connection may not move to a leader that another has reached")
			}
		}
		if s.noteFailure(); claim() {
			t.Error("a search follows a failure at once, want a pause")
		}
	})
}

func TestOneFamily(t *testing.T) {
	v4, v6 := endpoint{address: "a:1"}, endpoint{address: "[a]:1"}
	for _, test := range []struct {
		all         []endpoint
		inUse, want endpoint
	}{{[]endpoint{v6, v4}, v4, v4}, {[]endpoint{v4, v6}, v6, v6}, {[]endpoint{v6}, v4, v6}} {
		if got := oneFamily(test.all, test.inUse); !slices.Equal(got, []endpoint{test.want}) {
			t.Errorf("%+v: got %v", test, got)
		}
	}
}

func TestSingleAddressIsNotAsked(t *testing.T) {
	c, nodes := fakeCluster(t, "follower")
	wantCounts(t, c, "q", Counts{})
	if got := nodes[0].probes.Load(); got != 0 {
		t.Errorf("the client asked %d times, want 0", got)
	}
}

func TestServerThatRefusesStatsIsUsed(t *testing.T) {
	c, nodes := fakeCluster(t, "", "")
	for _, node := range nodes {
		node.stats.Store("ERROR\r\n")
	}
	wantCounts(t, c, "q", Counts{})
	if c.pool.idle[0].watch != nil {
		t.Error("the connection would ask about a late reply, want it to wait")
	}
}

func TestFailedSearchKeepsTheConnection(t *testing.T) {
	c, nodes := fakeCluster(t, "follower", "leader")
	nodes[1].frozen.Store(true)
	c.config.quickTimeout = quickDialTimeout
	cn := openAt(t, c, 0)

	wantCounts(t, c, "q", Counts{})
	if c.pool.idle[0] != cn || c.search.pause != minSearchPause {
		t.Errorf("the connection is %p and the pause %v, want %p and the first pause", c.pool.idle[0], c.search.pause, cn)
	}
}

func TestNewConnectionDoesNotSearch(t *testing.T) {
	c, nodes := fakeCluster(t, "follower", "leader")
	put(t, c, Message{Queue: "q"})
	if got := nodes[1].probes.Load(); got != 0 {
		t.Errorf("the first call asked the leader %d times, want 0", got)
	}
}

func TestSearchWaitsForOneLookupAndRemembersAddresses(t *testing.T) {
	t.Parallel()
	c := connect(t, "a.test:1,b.test:1")
	c.config.quickTimeout = quickDialTimeout
	c.config.resolver = &net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
		<-t.Context().Done()
		return nil, t.Context().Err()
	}}

	for _, want := range [][]endpoint{{{host: 1}}, nil} {
		c.search.pausedUntil = time.Time{}
		c.findLeader(t.Context(), &conn{role: "follower"})
		if !slices.Equal(c.search.stepsLeft, want) {
			t.Errorf("the search has left %v, want %v", c.search.stepsLeft, want)
		}
	}

	want := []endpoint{{1, "127.0.0.2:1"}}
	c.ranking.remember(1, want)
	if got := c.candidates(t.Context(), 1, endpoint{}); !slices.Equal(got, want) {
		t.Errorf("after a late lookup, the addresses are %v, want %v", got, want)
	}
	if got, err := c.addresses(t.Context(), 1); !slices.Equal(got, want) {
		t.Errorf("a new connection's addresses are %v (%v), want %v", got, err, want)
	}
}

func TestSearchAndQuestionAskOnlyCurrentAddresses(t *testing.T) {
	c, nodes := fakeCluster(t, "leader")
	old := endpoint{0, nodes[0].address}
	c.config.hosts = []string{"127.0.0.1:1"}
	c.ranking.prefer(old)
	if c.findLeader(t.Context(), &conn{role: "follower"}) != nil {
		t.Error("the search has moved to a host's former address")
	}

	c.config.hosts = []string{"localhost:1"}
	c.ranking.remember(0, []endpoint{old})
	if got := c.candidates(t.Context(), 0, old); slices.Contains(got, old) {
		t.Errorf("the addresses to ask are %v, want those of localhost:1", got)
	}
}

func TestJobReservedBeforeAMoveIsAckedAfterIt(t *testing.T) {
	c, nodes := fakeCluster(t, "follower", "leader")
	old := openAt(t, c, 0)
	c.pinned = true
	put(t, c, Message{Queue: "q"})
	job := take(t, c, "q")
	if got := nodes[1].probes.Load(); got != 0 {
		t.Errorf("a pinned client asked the leader %d times, want 0", got)
	}

	c.pinned = false
	wantCounts(t, c, "q", Counts{Reserved: 1})
	if nodes[1].commands.Load() == 0 {
		t.Fatal("the call went to the follower, want the leader")
	}
	_, err := old.socket.Write([]byte("\r\n"))
	wantError(t, err, net.ErrClosed)
	wantError(t, c.Ack(t.Context(), job), nil)
	if got := c.ranking.firstHost(); got != 1 {
		t.Errorf("new connections start with host %d, want the leader", got)
	}
}

func TestSuccessfulCallAllocatesNothingForTheLeader(t *testing.T) {
	c := connect(t, "a:1,b:1")
	cn := &conn{role: "leader", watch: new(lateWatch)}

	allocations := testing.AllocsPerRun(1000, func() {
		c.pool.keep(cn)
		c.pool.hasIdle(c.search.isDueToMove)
		c.pool.take()
		cn.watch.add(1, time.Hour)
		cn.watch.add(-1, time.Hour)
	})
	if allocations != 0 {
		t.Errorf("got %v allocations, want 0", allocations)
	}
}
