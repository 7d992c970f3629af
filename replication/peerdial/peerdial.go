// Package peerdial connects to other servers by host name, even while DNS is slow or down.
//
// Every dial looks the name up, so a changed address takes effect at once. If the lookup fails or is slow, the dial uses the
// previous result. Another machine may have that address by now, so callers must authenticate the peer.
//
// Start reading at [Dialer.Dial].
package peerdial

import (
	"context"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.org/x/time/rate"
)

const (
	lookupGrace   = 50 * time.Millisecond  // how long a lookup may delay dials that have a previous result
	lookupTimeout = 30 * time.Second       // a lookup outlives its dial, so that a late result serves the next one
	headStart     = 100 * time.Millisecond // how long to wait for one address before also dialing the next
	warnInterval  = time.Minute
)

// Dialer remembers the addresses of every host that it has resolved, so it suits a small set of peers. The zero value is ready to use.
// It is safe for concurrent use, and holds no lock during a lookup or a dial.
type Dialer struct {
	Log     *slog.Logger                                                // nil: failed lookups are not logged
	Lookup  func(ctx context.Context, host string) ([]string, error)    // nil: the system's resolver
	Connect func(ctx context.Context, address string) (net.Conn, error) // to IP:PORT; nil: TCP

	mu    sync.Mutex
	hosts map[string]*host
}

// host is what a Dialer knows about one name. Dialer.mu guards it.
type host struct {
	ips      []string // from the last successful lookup
	working  string   // the IP address of the last successful dial
	pending  *lookup  // shared by all dials; nil: none is running
	warnings rate.Sometimes
	warned   bool // a failure has been logged, and no lookup has succeeded since
}

type lookup struct {
	began time.Time
	done  chan struct{}
	err   error // valid once done is closed
}

// Dial connects to HOST:PORT over TCP. If DNS is slow or fails, it uses the host's last known addresses. Only ctx
// limits how long that takes.
func (d *Dialer) Dial(ctx context.Context, address string) (net.Conn, error) {
	name, port, ok := splitName(address)
	if !ok { // there is no name to look up, as with an IP address
		return d.connect(ctx, address)
	}

	peer, dnsLookup := d.startLookup(name)
	if err := d.awaitAddresses(ctx, name, peer, dnsLookup); err != nil {
		return nil, err
	}

	return d.connectAny(ctx, peer, port, dnsLookup.done)
}

// awaitAddresses waits for the lookup, but only briefly if an earlier one has left addresses to try.
func (d *Dialer) awaitAddresses(ctx context.Context, name string, peer *host, dnsLookup *lookup) error {
	hasAddresses := func() bool { return len(d.untriedAddresses(peer, nil)) > 0 }

	var graceOver <-chan time.Time // stays nil, and never fires, if there are no addresses to fall back on
	if hasAddresses() {
		graceOver = time.After(lookupGrace - time.Since(dnsLookup.began))
	}

	select {
	case <-graceOver:
	case <-dnsLookup.done:
		if !hasAddresses() {
			return dnsLookup.err
		}
	case <-ctx.Done():
		return &net.DNSError{Name: name, Err: "DNS did not respond in time", IsTimeout: true}
	}

	return nil
}

// Prefetch looks up the host of HOST:PORT in the background, so that even the first dial can do without DNS.
func (d *Dialer) Prefetch(address string) {
	if name, _, ok := splitName(address); ok {
		d.startLookup(name)
	}
}

// splitName splits HOST:PORT. ok is false if there is no host name to look up, as with an IP address.
func splitName(address string) (name, port string, ok bool) {
	name, port, err := net.SplitHostPort(address)
	if err != nil || name == "" {
		return name, port, false
	}

	_, parseErr := netip.ParseAddr(name)
	isIP := parseErr == nil
	return name, port, !isIP
}

// startLookup starts a DNS lookup of name in the background, unless one is running. It returns what is known about the
// host, and the running lookup.
func (d *Dialer) startLookup(name string) (*host, *lookup) {
	d.mu.Lock()
	defer d.mu.Unlock()

	if d.hosts == nil {
		d.hosts = make(map[string]*host)
	}
	peer := d.hosts[name]
	if peer == nil {
		peer = &host{warnings: rate.Sometimes{Interval: warnInterval}}
		d.hosts[name] = peer
	}

	if peer.pending == nil {
		peer.pending = &lookup{began: time.Now(), done: make(chan struct{})}
		go d.runLookup(name, peer, peer.pending)
	}

	return peer, peer.pending
}

// runLookup resolves name, stores the addresses in peer, and closes dnsLookup.done. After a failure, peer keeps its
// previous addresses, or is forgotten if it has none.
func (d *Dialer) runLookup(name string, peer *host, dnsLookup *lookup) {
	resolved, err := d.resolve(name)

	d.mu.Lock()
	shouldWarn, recovered := d.updateHostLocked(name, peer, resolved, err)
	ips := peer.ips
	peer.pending = nil
	dnsLookup.err = err
	d.mu.Unlock()
	close(dnsLookup.done)

	if d.Log == nil {
		return
	}

	switch {
	case shouldWarn:
		d.Log.Warn("cannot resolve a peer's host name: using its last known address",
			"host", name, "addresses", ips, "error", err)
	case recovered:
		d.Log.Info("a peer's host name resolves again", "host", name, "addresses", ips)
	}
}

// updateHostLocked applies the result of a lookup to peer, and reports whether to log a failure or a recovery.
func (d *Dialer) updateHostLocked(name string, peer *host, resolved []string, err error) (shouldWarn, recovered bool) {
	switch {
	case err == nil:
		recovered = peer.warned
		peer.ips = resolved
		peer.warned = false
	case len(peer.ips) == 0: // the caller reports the error
		delete(d.hosts, name)
	default:
		peer.warnings.Do(func() {
			shouldWarn = true
			peer.warned = true
		})
	}

	return shouldWarn, recovered
}

// resolve looks up the IP addresses of a host name. It returns at least one address, or an error.
func (d *Dialer) resolve(name string) ([]string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), lookupTimeout)
	defer cancel()

	lookupHost := d.Lookup
	if lookupHost == nil {
		lookupHost = net.DefaultResolver.LookupHost
	}

	ips, err := lookupHost(ctx, name)
	if err != nil {
		return ips, err
	}
	if len(ips) == 0 {
		return ips, &net.DNSError{Name: name, Err: "no such host", IsNotFound: true}
	}

	return ips, nil
}

// untriedAddresses returns the host's addresses that are not in tried, beginning with the one that last worked.
func (d *Dialer) untriedAddresses(peer *host, tried []string) (ips []string) {
	d.mu.Lock()
	defer d.mu.Unlock()

	for _, ip := range peer.ips {
		if slices.Contains(tried, ip) {
			continue
		}

		if ip == peer.working {
			ips = slices.Insert(ips, 0, ip)
		} else {
			ips = append(ips, ip)
		}
	}

	return ips
}

// connectAny dials the host's IP addresses, and returns the first connection that succeeds, or the first error if all
// fail. Attempts overlap, because an address that is out of use may never respond. resolved is closed when the current
// DNS lookup ends, which may bring further addresses.
func (d *Dialer) connectAny(ctx context.Context, peer *host, port string, resolved <-chan struct{}) (net.Conn, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	race := dialRace{dialer: d, port: port, results: make(chan dialResult), over: make(chan struct{})}
	defer close(race.over)

	var tried []string
	var firstErr error
	failures := 0
	for {
		untried := d.untriedAddresses(peer, tried)
		running := len(tried) - failures
		if len(untried) == 0 && running == 0 {
			return nil, firstErr
		}

		// Dial one more address in each round, and give it a head start that any failure cuts short. With none left,
		// wait for the running attempts, or for the lookup to bring new addresses.
		var nextDialDue <-chan time.Time
		var lookupDone <-chan struct{}
		if len(untried) > 0 {
			tried = append(tried, untried[0])
			nextDialDue = time.After(headStart)
			go race.dial(ctx, untried[0])
		} else {
			lookupDone = resolved
		}

		select {
		case <-nextDialDue:
		case <-lookupDone:
			resolved = nil // a closed channel would be ready in every round
		case result := <-race.results:
			if result.err == nil {
				d.preferAddress(peer, result.ip)
				return result.conn, nil
			}

			failures++
			if firstErr == nil {
				firstErr = result.err
			}
		}
	}
}

// dialRace carries the results of overlapping dials to connectAny.
type dialRace struct {
	dialer  *Dialer
	port    string
	results chan dialResult
	over    chan struct{} // closed once nobody receives results
}

// dialResult is the outcome of dialing one IP address.
type dialResult struct {
	ip   string
	conn net.Conn
	err  error
}

// dial connects to ip and sends the result, or closes the connection if the race is over.
func (r dialRace) dial(ctx context.Context, ip string) {
	conn, err := r.dialer.connect(ctx, net.JoinHostPort(ip, r.port))

	select {
	case r.results <- dialResult{ip: ip, conn: conn, err: err}:
	case <-r.over:
		if err == nil {
			conn.Close()
		}
	}
}

// preferAddress makes later dials of peer begin with ip.
func (d *Dialer) preferAddress(peer *host, ip string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	peer.working = ip
}

// connect opens one connection with d.Connect, or over TCP if that is nil.
func (d *Dialer) connect(ctx context.Context, address string) (net.Conn, error) {
	if d.Connect != nil {
		return d.Connect(ctx, address)
	}

	var dialer net.Dialer
	return dialer.DialContext(ctx, "tcp", address)
}
