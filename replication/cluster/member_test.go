package cluster_test

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"qserver/e2e/support/faultfs"
	"qserver/e2e/support/testdisk"
	"qserver/e2e/support/testmode"
	"qserver/replication/cluster"
	"qserver/storage"
	"qserver/storage/ulog"
)

func TestMain(m *testing.M) {
	testdisk.UseMemory()
	os.Exit(m.Run())
}

// group is a cluster within the test's process: a network in memory, and disks that forget what was not synced when their server is killed.
type group struct {
	t     *testing.T
	rng   *rand.Rand
	wires *wires
	all   []*member
	sync  storage.SyncMode

	invariants cluster.Invariants

	logMu sync.Mutex
	log   strings.Builder // of all servers
}

// member is a server of it.
type member struct {
	g    *group
	at   string // its address
	dir  string
	fs   *faultfs.FS
	stop chan bool // true: it is killed
	done chan struct{}

	clockShift atomic.Int64 // see setClock
	maxFormat  int
	restore    int
	version    string
	timeout    time.Duration
	forwarded  forwarded
	keepLog    int64
	accepts    func() error
	shared     func() cluster.Shared
	dns        *dns        // nil: addresses need no lookup
	supervisor *supervisor // nil outside TestScheduler

	mu    sync.Mutex // guards all below
	node  *cluster.Node
	store *storage.Store // nil: it is being opened
	ended error          // why it has ended by itself
	hangs chan struct{}  // until this is closed no sync returns; nil: its disk works
	speed diskSpeed
	dirty bool // the Raft log has been written since its last sync
}

// newGroup starts so many servers. It must be called in a synctest bubble.
func newGroup(t *testing.T, size int, mode storage.SyncMode, seed uint64, configure ...func(*member)) *group {
	t.Helper()
	testmode.Seed(t) // logs how to repeat the test
	g := &group{t: t, rng: rand.New(rand.NewPCG(seed, 0)), wires: newWires(), sync: mode}
	t.Cleanup(func() {
		g.logMu.Lock()
		defer g.logMu.Unlock()
		if t.Failed() {
			t.Log(g.log.String())
		}
	})
	for i := range size {
		g.all = append(g.all, &member{g: g, at: fmt.Sprintf("server%d:7001", i+1), dir: filepath.Join(t.TempDir(), "data"), fs: faultfs.New()})
	}
	for _, m := range g.all {
		for _, f := range configure {
			f(m)
		}
		m.start()
	}
	t.Cleanup(func() {
		g.heal()
		for _, m := range g.all {
			m.end(false)
		}
	})
	return g
}

func (g *group) addresses() (list []string) {
	for _, m := range g.all {
		list = append(list, m.at)
	}
	return list
}

// start starts a server with what its disk has.
func (m *member) start() {
	m.stop, m.done, m.ended = make(chan bool, 1), make(chan struct{}), nil
	go m.run()
}

func (m *member) run() {
	defer close(m.done)
	if err := m.serve(); err != nil {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.ended = err
	}
}

func (m *member) serve() error {
	if err := os.MkdirAll(m.dir, 0o700); err != nil {
		return err
	}
	fs := disk{m.fs, m}
	log := slog.New(slog.NewTextHandler(testLog{m.g, m.at, m.supervisor}, &slog.HandlerOptions{Level: slog.LevelDebug}))
	options := cluster.Options{Dir: m.dir, Address: m.at, Peers: m.g.addresses(), Secret: []byte("secret"), FS: fs, Log: log,
		KeepLog: cmp.Or(m.keepLog, 512<<10), Timeout: m.timeout, Restore: m.restore, Version: m.version, Dial: m.g.wires.dialer(m.at)}
	if m.dns != nil {
		options.UseDNS(m.dns.lookup)
	}
	node, err := cluster.Open(options)
	if err != nil {
		return err
	}
	if m.version == "1.8.0" {
		node.HideTimeout()
	}
	node.Clock().Shift(time.Duration(m.clockShift.Load()))
	defer m.watch(node)()
	listener := m.g.wires.listen(m.at)
	go func() { _ = node.Serve(listener) }()
	for {
		store, err := storage.Open(m.dir, storage.Options{FS: fs, Sync: m.g.sync, SegmentBytes: 64 << 10, MinFreeDisk: 1, Consensus: node, Log: log,
			MaxFormat: m.maxFormat})
		if err != nil {
			return errors.Join(err, node.Close())
		}
		if err := node.Attach(cluster.Server{Store: store, ServeClient: m.forwarded.serve, FollowerLost: m.forwarded.lose, API: &m.forwarded,
			Accepts: m.accepts, Logins: echoLogin, Shared: m.shared}); err != nil {
			return errors.Join(err, store.Close(), node.Close())
		}
		m.set(node, store)
		reason := m.wait(node, store)
		m.g.invariants.Check()
		m.set(nil, nil)
		killed := errors.Is(reason, errKilled)
		if killed || errors.Is(reason, cluster.ErrDisk) {
			node.Abandon()
		} else {
			node.Detach()
		}
		if err := store.Close(); err != nil && !killed && !errors.Is(err, storage.ErrDeposed) {
			reason = errors.Join(reason, err)
		}
		if errors.Is(reason, cluster.ErrReopen) {
			continue
		}
		if err := node.Close(); err != nil && !killed {
			reason = errors.Join(reason, err)
		}
		if killed {
			return nil
		}
		return reason
	}
}

// watch checks Raft's invariants on a node, and lets the scheduler delay its messages.
func (m *member) watch(node *cluster.Node) (stop func()) {
	g, hold := m.g, func(cluster.Message) cluster.Delay { return cluster.Delay{} }
	if m.supervisor != nil {
		hold = m.supervisor.hold
	}
	return g.invariants.Watch(node, func(violation string) {
		g.note("%s violates an invariant", node.Address)
		g.t.Errorf("%s violates an invariant: %s", node.Address, violation)
	}, hold)
}

var errKilled = errors.New("killed")

// wait returns why the store is to be closed; nil: the server is told to end.
func (m *member) wait(node *cluster.Node, store *storage.Store) error {
	select {
	case killed := <-m.stop:
		if killed {
			return errKilled
		}
		return nil
	case err := <-node.Events():
		return err
	case <-store.Failed():
		if err := store.Err(); !errors.Is(err, storage.ErrDeposed) {
			return err
		}
		return cluster.ErrReopen
	}
}

func (m *member) set(n *cluster.Node, s *storage.Store) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.node, m.store = n, s
}

func (m *member) now() (*cluster.Node, *storage.Store) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.node, m.store
}

// end stops a server: by a signal, or by a loss of power.
func (m *member) end(killed bool) {
	m.g.t.Helper()
	if m.done == nil {
		return
	}
	if killed {
		m.fs.Inject(func(faultfs.Op) error { return errKilled }) // from here on nothing reaches the disk
	}
	select {
	case m.stop <- killed:
	case <-m.done:
	}
	<-m.done
	m.done = nil
	if killed {
		m.fs = m.fs.Crash(faultfs.Mixed, m.g.rng.Uint64())
	}
	if m.ended != nil {
		m.g.t.Errorf("%s has ended: %v", m.at, m.ended)
	}
}

// others are the links between a server and all others, in both directions or only from it.
func (m *member) links(in, out bool) (list []link) {
	for _, o := range m.g.all {
		if o != m && in {
			list = append(list, link{o.at, m.at})
		}
		if o != m && out {
			list = append(list, link{m.at, o.at})
		}
	}
	return list
}

// heal makes all links whole, and all links, disks and servers fast.
func (g *group) heal() {
	for _, m := range g.all {
		g.wires.set(false, m.links(true, true)...)
		g.wires.limit(0, m.links(true, true)...)
		g.wires.setDelay(0, m.links(true, true)...)
		g.wires.filter(dropNothing, m.links(true, true)...)
		g.wires.setMTU(0, m.links(true, true)...)
		g.wires.freeze(false, m.at)
		m.slowDisk(diskSpeed{})
	}
}

// leader waits until a server leads, and returns it.
func (g *group) leader() *member {
	g.t.Helper()
	for begin := time.Now(); time.Since(begin) < time.Minute; time.Sleep(5 * time.Millisecond) {
		for _, m := range g.all {
			if node, _ := m.now(); node != nil && node.Leads() && node.Confirmed() {
				return m
			}
		}
	}
	g.t.Fatal("no leader within a minute")
	return nil
}

// testLog shows a server's log if the test fails. It does not refer to the member, which a test may change once it has
// ended: Raft's transport does not wait for the goroutines of its connections, so they can still log after Close.
type testLog struct {
	g          *group
	at         string
	supervisor *supervisor
}

func (l testLog) Write(b []byte) (int, error) {
	if l.supervisor != nil {
		l.supervisor.logs(b)
	}
	l.g.logMu.Lock()
	defer l.g.logMu.Unlock()
	fmt.Fprintf(&l.g.log, "%s %s", l.at, b)
	return len(b), nil
}

// note adds a line to the servers' log.
func (g *group) note(format string, args ...any) {
	fmt.Fprintf(testLog{g: g, at: "simulation"}, "time=%s %s\n", time.Now().Format("15:04:05.000"), fmt.Sprintf(format, args...))
}

// hang lets the disk answer no more until free is closed.
func (m *member) hang(free chan struct{}) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.hangs = free
}

// diskSpeed says how long a sync takes. The zero value takes no time.
type diskSpeed struct {
	latency time.Duration
	rate    int // bytes per second; 0: no limit
}

// slowDisk slows a server's Raft log and votes. It returns what mends that.
func (m *member) slowDisk(speed diskSpeed) (mend func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.speed = speed
	return func() { m.slowDisk(diskSpeed{}) }
}

// slowLinks limits a server's links, in both directions, to so many bytes per second. It returns what mends that.
func (m *member) slowLinks(rate int) (mend func()) {
	m.g.wires.limit(rate, m.links(true, true)...)
	return func() { m.slowLinks(0) }
}

// freeze is SIGSTOP as the other servers see it: the server accepts connections, but neither reads, writes nor closes them. Its timers keep running.
func (m *member) freeze() (mend func()) {
	m.g.wires.freeze(true, m.at)
	return func() { m.g.wires.freeze(false, m.at) }
}

// disk is a member's file system. Its root is the data folder.
type disk struct {
	fs *faultfs.FS
	m  *member
}

func (d disk) name(name string) string { return strings.TrimPrefix(name, d.m.dir) }

func (d disk) MkdirAll(dir string) error            { return d.fs.MkdirAll(d.name(dir)) }
func (d disk) ReadDir(dir string) ([]string, error) { return d.fs.ReadDir(d.name(dir)) }
func (d disk) Rename(from, to string) error         { return d.fs.Rename(d.name(from), d.name(to)) }
func (d disk) Remove(name string) error             { return d.fs.Remove(d.name(name)) }
func (d disk) SyncDir(dir string) error             { return d.fs.SyncDir(d.name(dir)) }

func (d disk) OpenFile(name string, flag int) (ulog.File, error) {
	f, err := d.fs.OpenFile(d.name(name), flag)
	return file{f, d.m, strings.TrimSuffix(d.name(name), ".tmp")}, err
}

type file struct {
	ulog.File
	m    *member
	name string
}

// WriteAt takes the time that a slow disk needs for entries of the Raft log, including their sync. Syncs, and writes of segment headers and zeros, run under
// mutexes and must not sleep: simulated time stands still while a goroutine waits for a mutex.
func (f file) WriteAt(b []byte, off int64) (int, error) {
	const segmentHeader = 4096 // includes the link to the next segment
	var delay time.Duration
	f.m.mu.Lock()
	if speed := f.m.speed; speed != (diskSpeed{}) && strings.HasPrefix(f.name, "/cluster/log/") && off >= segmentHeader && bytes.Count(b, []byte{0}) < len(b) {
		if !f.m.dirty {
			delay = speed.latency
		}
		if f.m.dirty = true; speed.rate > 0 {
			delay += time.Duration(len(b)) * time.Second / time.Duration(speed.rate)
		}
	}
	f.m.mu.Unlock()
	if delay > 0 {
		f.beginSync()
	}
	time.Sleep(delay)
	return f.File.WriteAt(b, off)
}

func (f file) beginSync() {
	if v := f.m.supervisor; v != nil {
		v.inSync(f.m.at, f.name)
	}
}

func (f file) Sync() error {
	f.beginSync()
	f.m.mu.Lock()
	hangs, node, latency := f.m.hangs, f.m.node, f.m.speed.latency
	f.m.dirty = f.m.dirty && !strings.HasPrefix(f.name, "/cluster/log/")
	f.m.mu.Unlock()
	if hangs != nil {
		<-hangs
	}
	if node != nil && latency > 0 && f.name == "/cluster/votes" {
		node.SleepInVote(latency)
	}
	if f.m.supervisor != nil && f.name == "/cluster/snapshot" {
		time.Sleep(latency)
	}
	return f.File.Sync()
}
