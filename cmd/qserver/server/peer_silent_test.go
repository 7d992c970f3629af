package server_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"qserver/cmd/qserver/remote"
	"qserver/cmd/qserver/server"
	"qserver/cmd/qserver/servertest"
	"qserver/e2e/support/harness"
	"qserver/replication"
	"qserver/replication/peerdial"
)

// startWithDialer starts a server whose DNS or network prepare has replaced.
func startWithDialer(t *testing.T, prepare func(*peerdial.Dialer), flags ...string) *servertest.Server {
	t.Helper()
	var ready atomic.Bool
	s := newServer(t, server.Options{OnReady: func(*server.Server) { ready.Store(true) }}, append(flags, "-drain", "0s")...)
	prepare(s.Dialer())
	ended := make(chan error, 1)
	go func() { ended <- s.Run(t.Context()) }()
	t.Cleanup(func() { must(t, <-ended) })
	harness.Eventually(t, "the server is ready", ready.Load)
	return &servertest.Server{Server: s}
}

func askServer(t *testing.T, s *servertest.Server, method, uri string, answer any) error {
	return remote.Ask(t.Context(), replication.Client{Address: s.AdminAddr()}, method, uri, nil, answer)
}

func awaitFollowing(t *testing.T, slave *servertest.Server) {
	t.Helper()
	harness.Eventually(t, "the slave follows", func() bool {
		var status struct {
			Master struct{ State replication.State }
		}
		return askServer(t, slave, http.MethodGet, replication.StatusPath, &status) == nil && status.Master.State == replication.StateFollowing
	})
}

// DNS responds only once, and the slave connects a second time after its snapshot.
func TestSlaveReconnectsWithoutDNS(t *testing.T) {
	t.Parallel()
	master := servertest.Start(t, "-sid", "1")
	var lookups atomic.Int32
	release := make(chan struct{})
	defer close(release)
	slave := startWithDialer(t, func(d *peerdial.Dialer) {
		d.Lookup = func(context.Context, string) ([]string, error) {
			if lookups.Add(1) == 1 {
				return []string{"127.0.0.1"}, nil
			}
			<-release
			return nil, errors.New("DNS is down")
		}
	}, "-sid", "2", "-mhost", "master.invalid", "-mport", harness.PortOf(master.AdminAddr()))
	awaitFollowing(t, slave)
}

// delayedPromotion is a connection that fails while an authenticated request to promote is still on its way.
type delayedPromotion struct {
	net.Conn
	deliver chan<- func()
}

func (c delayedPromotion) Write(p []byte) (int, error) {
	if !bytes.Contains(p, []byte(replication.PromotePath)) || !bytes.Contains(p, []byte("Authorization:")) {
		return c.Conn.Write(p)
	}
	request := bytes.Clone(p)
	c.deliver <- func() { c.Conn.Write(request) }
	return 0, errors.New("connection timed out")
}

func (delayedPromotion) Close() error { return nil }

func TestDelayedPromotionMakesNoSecondMaster(t *testing.T) {
	t.Parallel()
	deliver := make(chan func(), 1)
	master := startWithDialer(t, func(d *peerdial.Dialer) {
		d.Connect = func(_ context.Context, address string) (net.Conn, error) {
			c, err := net.Dial("tcp", address)
			if err == nil {
				t.Cleanup(func() { c.Close() })
			}
			return delayedPromotion{c, deliver}, err
		}
	}, "-sid", "1")
	slave := servertest.Start(t, slaveOf(master)...)
	awaitFollowing(t, slave)
	follow := replication.FollowPath + "?master=" + slave.AdminAddr()
	if err := askServer(t, master, http.MethodPost, follow, new(any)); !strings.Contains(fmt.Sprint(err), "may or may not have been promoted") {
		t.Errorf("switchover: got %v", err)
	}
	if len(deliver) == 0 {
		t.Fatal("the master has not requested the promotion")
	}
	(<-deliver)()
	promoted := connect(t, slave)
	harness.Eventually(t, "the slave is promoted", func() bool { return promoted.Set(job("new")) == nil })
	if connect(t, master).Set(job("old")) == nil {
		t.Fatal("both servers accept jobs")
	}
	must(t, askServer(t, master, http.MethodPost, follow, new(any)))
	awaitFollowing(t, master)
}

// The slave reaches the master, but the master cannot connect to the slave: from the start, or after it has stopped writes.
func TestSwitchoverToUnreachableSlave(t *testing.T) {
	t.Parallel()
	var dialsLeft atomic.Int32
	master := startWithDialer(t, func(d *peerdial.Dialer) {
		d.Connect = func(_ context.Context, address string) (net.Conn, error) {
			if dialsLeft.Add(-1) < 0 {
				return nil, errors.New("no route to host")
			}
			return net.Dial("tcp", address)
		}
	}, "-sid", "1")
	slave := servertest.Start(t, slaveOf(master)...)
	awaitFollowing(t, slave)
	for dials := range int32(2) {
		dialsLeft.Store(dials)
		err := askServer(t, master, http.MethodPost, replication.FollowPath+"?master="+slave.AdminAddr(), new(any))
		if !strings.Contains(fmt.Sprint(err), "no route to host") {
			t.Errorf("switchover with %d connections: got %v", dials, err)
		}
		must(t, connect(t, master).Set(job("still the master")))
	}
}

func TestNotReadyAtConnectionLimit(t *testing.T) {
	t.Parallel()
	s := servertest.Start(t, "-max-conns", "1")
	c := connect(t, s)
	must(t, c.Set(job("first")))
	if err := askServer(t, s, http.MethodGet, "/readyz", new(any)); !strings.Contains(fmt.Sprint(err), "-max-conns") {
		t.Errorf("at the limit: got %v", err)
	}
	must(t, askServer(t, s, http.MethodGet, "/readyz?for=workers", new(any)))
	c.Close()
	harness.Eventually(t, "the server is ready", func() bool { return askServer(t, s, http.MethodGet, "/readyz", new(any)) == nil })
	must(t, connect(t, s).Set(job("second")))
}
