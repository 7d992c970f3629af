package qserver

import (
	"context"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"qserver/cmd/qserver/servertest"
)

var (
	nodeA = endpoint{host: 0, address: "a:1"}
	nodeB = endpoint{host: 1, address: "b:1"}
)

// clientWithSearch returns a client whose searches call search instead of using the network.
func clientWithSearch(t *testing.T, search func(context.Context) (found *leader, retry bool)) *Client {
	c := connect(t, "a:1,b:1")
	c.finder.search = func(ctx context.Context, _ endpoint) (*leader, bool) { return search(ctx) }
	return c
}

// succeed reports round trips to nodeA.
func succeed(c *Client, count int) {
	for range count {
		c.finder.noteSuccess(&conn{endpoint: nodeA})
	}
}

// declareLeader makes a host of the client's URL the leader, and every open connection to another one due to move.
func declareLeader(c *Client, host int) {
	server := endpoint{host: host, address: c.config.hosts[host]}
	c.finder.leader.Store(&leader{endpoint: server, foundAt: time.Now().Add(-maxMoveDelay)})
}

func TestSearchBacksOffAndNeedsFurtherCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		searched := make(chan time.Time, 1)
		c := clientWithSearch(t, func(context.Context) (*leader, bool) {
			searched <- time.Now()
			return nil, true
		})
		nextSearch := func() time.Duration {
			synctest.Wait()
			start := time.Now()
			succeed(c, callsBeforeSearch)
			return (<-searched).Sub(start)
		}

		nextSearch()
		for _, seconds := range []time.Duration{1, 2, 4, 8, 16, 32, 60, 60} {
			if got := nextSearch(); got != seconds*time.Second {
				t.Errorf("the pause was %v, want %v", got, seconds*time.Second)
			}
		}

		synctest.Wait()
		succeed(c, callsBeforeSearch-1)
		time.Sleep(time.Hour)
		if len(searched) > 0 {
			t.Fatal("99 calls started a search, want none")
		}

		c.finder.noteFailure()
		if got := nextSearch(); got >= maxSearchDelay {
			t.Errorf("the search after a failure waited for %v, want less than %v", got, maxSearchDelay)
		}
		if got := nextSearch(); got != time.Second {
			t.Errorf("the first pause after a failure was %v, want 1s", got)
		}
	})
}

func TestSearchEndsWithItsLastUser(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		started := make(chan context.Context, 1)
		c := clientWithSearch(t, func(ctx context.Context) (*leader, bool) {
			started <- ctx
			<-ctx.Done()
			return nil, true
		})
		releaseWorker := c.finder.retain()
		succeed(c, callsBeforeSearch)
		search := <-started

		slot := &Client{finder: c.finder, isSlot: true}
		slot.Close()
		c.Close()
		c.Close()
		wantError(t, search.Err(), nil)

		releaseWorker()
		wantError(t, search.Err(), context.Canceled)

		succeed(c, callsBeforeSearch)
		time.Sleep(time.Hour)
		if len(started) > 0 {
			t.Error("a closed client started a search, want none")
		}
	})
}

func TestFailureForgetsTheLeaderAndARunningSearch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		answer := make(chan *leader)
		c := clientWithSearch(t, func(context.Context) (*leader, bool) { return <-answer, false })
		wantLeader := func(when string, want *leader) {
			synctest.Wait()
			if got := c.finder.leader.Load(); got != want {
				t.Errorf("%s, the leader is %v, want %v", when, got, want)
			}
		}
		found := &leader{endpoint: nodeB}

		succeed(c, callsBeforeSearch)
		time.Sleep(maxSearchDelay)
		c.finder.noteFailure()
		answer <- found
		wantLeader("after a failure during the search", nil)

		succeed(c, callsBeforeSearch)
		answer <- found
		wantLeader("after a search", found)

		c.finder.noteFailure()
		wantLeader("after a later failure", nil)
	})
}

func TestMovesAreSpreadOverASecond(t *testing.T) {
	c := connect(t, servertest.Start(t).Addr()+patient)
	var conns []*conn
	for range 50 {
		cn := must(c.config.dial(t.Context(), endpoint{address: c.config.hosts[0]}, time.Minute))
		cn.socket.Close()
		conns = append(conns, cn)
	}

	synctest.Test(t, func(t *testing.T) {
		found := &leader{endpoint: nodeB, foundAt: time.Now()}
		c.finder.leader.Store(found)
		staying := func() int { return len(slices.DeleteFunc(slices.Clone(conns), c.finder.isDueToMove)) }

		time.Sleep(maxMoveDelay / 2)
		if got := staying(); got == 0 || got == len(conns) {
			t.Errorf("after half the period, %d of %d connections stay, want some", got, len(conns))
		}
		time.Sleep(maxMoveDelay / 2)
		if got := staying(); got != 0 {
			t.Errorf("after the period, %d connections stay, want 0", got)
		}

		for _, cn := range []*conn{{endpoint: nodeB}, {endpoint: nodeA, knownLeader: found}} {
			if c.finder.isDueToMove(cn) {
				t.Errorf("a connection to %s that knew of %v moves, want it to stay", cn.address, cn.knownLeader)
			}
		}
	})
}

func TestSingleAddressSchedulesNoSearch(t *testing.T) {
	_, port, _ := net.SplitHostPort(servertest.Start(t).Addr())
	c := connect(t, "localhost:"+port+patient)
	wantCounts(t, c, "q", Counts{})

	if got := c.finder.calls.Load(); got != 0 {
		t.Errorf("%d calls count toward a search, want 0", got)
	}
}

func TestCallGoesOnIfTheLeaderIsGone(t *testing.T) {
	gone := listen(t, func(net.Conn) {})
	c := connect(t, servertest.Start(t).Addr()+","+gone+"?timeout=60&retry=0")
	put(t, c, Message{Queue: "q"})

	declareLeader(c, 1)
	wantCounts(t, c, "q", Counts{Ready: 1})
	if got := c.finder.leader.Load(); got != nil {
		t.Errorf("the leader is %v, want none", got)
	}
}

// clientDueToMove returns a client that has reserved a job through a follower, and has then found the leader.
func clientDueToMove(t *testing.T) (*Client, *Job) {
	addr := servertest.Start(t).Addr()
	c := connect(t, proxy(t, addr, func(string) bool { return true })+patient)
	put(t, c, Message{Queue: "q"})
	job := must(c.Reserve(t.Context(), []string{"q"}, 0, time.Hour))

	// The leader replaces the only host, because a second one in the URL would let load change the order.
	c.config.hosts = []string{addr}
	declareLeader(c, 0)
	return c, job
}

func TestJobReservedBeforeAMoveIsAckedAfterIt(t *testing.T) {
	c, job := clientDueToMove(t)
	old := c.pool.idle[0]

	wantCounts(t, c, "q", Counts{Reserved: 1})
	_, err := old.socket.Write([]byte("\r\n"))
	wantError(t, err, net.ErrClosed)
	if c.finder.leader.Load() == nil {
		t.Error("the move forgot the leader, want it kept")
	}

	wantError(t, c.Ack(t.Context(), job), nil)
	wantCounts(t, c, "q", Counts{})
	if got := c.pool.idle[0].address; got != c.config.hosts[0] {
		t.Errorf("the ack went to %s, want %s", got, c.config.hosts[0])
	}
}

func TestConnectionThatBrokeBeforeItsMoveForgetsTheLeader(t *testing.T) {
	c, job := clientDueToMove(t)
	c.pool.idle[0].socket.Close()

	wantError(t, c.Ack(t.Context(), job), nil)
	if got := c.finder.leader.Load(); got != nil {
		t.Errorf("the leader is %v, want none", got)
	}
}

func TestSlotMovesAfterAnAckWithoutAGet(t *testing.T) {
	addr := servertest.Start(t).Addr()
	var viaFollower atomic.Int32
	follower := proxy(t, addr, func(line string) bool {
		if strings.HasPrefix(line, "body") {
			viaFollower.Add(1)
		}
		return true
	})
	c := connect(t, follower+patient)
	for range 2 {
		put(t, connect(t, addr+patient), Message{Queue: "q", Body: []byte("body")})
	}

	// The leader replaces the only host after the slot has connected, so that load cannot change the order.
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	jobs := 0
	worker := Worker{Client: c, Queues: []string{"q"}, Lease: time.Hour, Handler: func(context.Context, *Job) error {
		jobs++
		if jobs == 1 {
			c.config.hosts = []string{addr}
			declareLeader(c, 0)
		} else {
			stop()
		}
		return nil
	}}

	wantError(t, worker.Run(ctx), nil)
	wantCounts(t, c, "q", Counts{})
	if got := viaFollower.Load(); got != 1 {
		t.Errorf("the follower delivered %d jobs, want 1", got)
	}
}

func TestSuccessfulCallAllocatesNothingForTheLeader(t *testing.T) {
	c := connect(t, "a:1,b:1")
	declareLeader(c, 0)
	c.finder.calls.Store(callsBeforeSearch)
	cn := &conn{endpoint: nodeA}

	allocations := testing.AllocsPerRun(1000, func() {
		c.pool.keep(cn)
		c.pool.hasIdle(c.finder.isDueToMove)
		c.pool.closeIdle(c.finder.isDueToMove)
		c.pool.take()
		c.finder.noteSuccess(cn)
	})
	if allocations != 0 {
		t.Errorf("got %v allocations, want 0", allocations)
	}
}
