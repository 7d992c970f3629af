package peerdial

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

// The addresses of the simulated network.
const (
	first    = "192.0.2.1"
	second   = "192.0.2.2"
	silent   = "192.0.2.3"
	refusing = "192.0.2.4"
	late     = "192.0.2.5" // connects after a second, even if the dial was canceled
)

// reply is how DNS responds. Without addresses, the lookup fails.
type reply struct {
	delay time.Duration
	ips   []string
}

func after(delay time.Duration, ips ...string) *reply { return &reply{delay, ips} }

type network struct {
	Dialer
	dns           atomic.Pointer[reply]
	lookups, open atomic.Int32
}

type conn struct {
	net.Conn
	n  *network
	ip string
}

func (c conn) Close() error {
	c.n.open.Add(-1)
	return nil
}

func newNetwork(t *testing.T) *network {
	n := new(network)
	n.Lookup = func(ctx context.Context, _ string) ([]string, error) {
		n.lookups.Add(1)
		r := n.dns.Load()
		select {
		case <-ctx.Done():
		case <-time.After(r.delay):
			if r.ips != nil {
				return r.ips, nil
			}
		}
		return nil, errors.New("DNS is down")
	}
	n.Connect = func(ctx context.Context, address string) (net.Conn, error) {
		ip := strings.TrimSuffix(address, ":7001")
		switch ip {
		case silent:
			<-ctx.Done()
			return nil, ctx.Err()
		case refusing:
			return nil, syscall.ECONNREFUSED
		case late:
			time.Sleep(time.Second)
		}
		n.open.Add(1)
		return conn{n: n, ip: ip}, nil
	}
	t.Cleanup(func() {
		time.Sleep(2 * lookupTimeout)
		if open := n.open.Load(); open != 0 {
			t.Errorf("%d connections were leaked", open)
		}
	})
	return n
}

// want dials with a timeout of two seconds, and expects an IP address or the text of an error.
func (n *network) want(t *testing.T, want string, wantTime time.Duration) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
	defer cancel()
	begin, got := time.Now(), ""
	if c, err := n.Dial(ctx, "peer.test:7001"); err != nil {
		got = err.Error()
	} else {
		got = c.(conn).ip
		c.Close()
	}
	if took := time.Since(begin); got != want || took != wantTime {
		t.Errorf("got %q after %v, want %q after %v", got, took, want, wantTime)
	}
}

func (n *network) learn(ips ...string) {
	n.dns.Store(after(0, ips...))
	n.Prefetch("peer.test:7001")
	synctest.Wait()
}

func TestDial(t *testing.T) {
	const slow = 350 * time.Millisecond
	for _, tt := range []struct {
		name, known string
		dns         *reply
		want        string
		took        time.Duration
	}{
		{"DNS fails", first, after(0), first, 0},
		{"DNS is silent", first, after(time.Hour), first, lookupGrace},
		{"DNS is slow", first, after(slow, first), first, lookupGrace},
		{"moved, and the old address still accepts", first, after(time.Millisecond, second), second, time.Millisecond},
		{"moved while DNS is slow", silent, after(slow, second), second, slow},
		{"peer and DNS are down", refusing, after(time.Hour), "connection refused", lookupGrace},
		{"peer is silent", silent, after(0, silent), "context deadline exceeded", 2 * time.Second},
		{"unknown, DNS is slow", "", after(slow, first), first, slow},
		{"unknown, DNS fails", "", after(0), "DNS is down", 0},
		{"unknown, DNS is silent", "", after(time.Hour), "lookup peer.test: DNS did not respond in time", 2 * time.Second},
		{"several addresses", "", after(0, refusing, silent, late, first), first, 2 * headStart},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := newNetwork(t)
				if tt.known != "" {
					n.learn(tt.known)
				}
				n.dns.Store(tt.dns)
				n.want(t, tt.want, tt.took)
			})
		})
	}
}

func TestLateResultServesNextDial(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		n.learn(first)
		n.dns.Store(after(5*time.Second, second))
		n.want(t, first, lookupGrace)
		time.Sleep(5 * time.Second)
		n.want(t, second, lookupGrace)
	})
}

func TestWorkingAddressComesFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		n.learn(silent, first)
		n.want(t, first, headStart)
		n.want(t, first, 0)
	})
}

func TestDialsShareOneLookup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		n.learn(first)
		n.dns.Store(after(time.Hour))
		var wg sync.WaitGroup
		for range 100 {
			wg.Go(func() { n.want(t, first, lookupGrace) })
		}
		wg.Wait()
		n.want(t, first, 0)
		for _, noName := range []string{first + ":7001", "[fe80::1%eth0]:7001", ":7001", "no port"} {
			n.Prefetch(noName)
		}
		synctest.Wait()
		if got := n.lookups.Load(); got != 2 {
			t.Errorf("%d lookups, want 2", got)
		}
	})
}

func TestOutageIsLoggedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		var log strings.Builder
		n.Log = slog.New(slog.NewTextHandler(&log, nil))
		for range 10 {
			n.learn(first)
			n.learn()
		}
		if got := log.String(); strings.Count(got, "DNS is down") != 1 || strings.Count(got, "resolves again") != 1 {
			t.Errorf("want one line for the failure and one for its end:\n%s", got)
		}
	})
}
