package memcache_test

import (
	"fmt"
	"io"
	"net"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"qserver/e2e/support/testmode"
	"qserver/protocol/memcache"
	"qserver/storage"
	"qserver/storage/ulog"
)

// badDisk is a log's file system whose syncs wait while slow is locked, and its writes while stuck is. It has no room while full is set,
// and its syncs fail while broken is.
type badDisk struct {
	ulog.OS
	slow, stuck  sync.RWMutex
	full, broken atomic.Bool
}

type badFile struct {
	ulog.File
	d *badDisk
}

func (d *badDisk) OpenFile(name string, flag int) (ulog.File, error) {
	f, err := d.OS.OpenFile(name, flag)
	return badFile{f, d}, err
}

func (f badFile) Sync() error {
	f.d.slow.RLock()
	defer f.d.slow.RUnlock()
	if f.d.broken.Load() {
		return syscall.EIO
	}
	return f.File.Sync()
}

func (f badFile) WriteAt(p []byte, at int64) (int, error) {
	f.d.stuck.RLock()
	defer f.d.stuck.RUnlock()
	return f.File.WriteAt(p, at)
}

func (f badFile) Allocate(size int64) error {
	if f.d.full.Load() {
		return syscall.ENOSPC
	}
	return f.File.Allocate(size)
}

// Whatever commands wait for, in each protocol: other clients are answered meanwhile. %s is a queue of the connection's own.
func TestWaitsHoldUpNobody(t *testing.T) {
	bin := func(code byte, extras int, key, value string) string {
		return binaryRequest(code, make([]byte, extras), key, value, 0, 0)
	}
	gets := []string{
		"get %s/t=60000\r\n", "gets %s/t=60000/lease=9 f%s\r\n", "gat 9 %s/t=60000\r\n", "get %s/t=60000/batch=5\r\n",
		"get %s/close/open/t=60000\r\n", "mg %s v Lt=60000\r\n", "mg %s/t=60000 v\r\n", "mg %s v c T9 Lt=60000,lease=3\r\n",
		"mg %s v q Lt=60000\r\nmn\r\n", "mg %s v q k Lt=60000\r\nmg f%s v q k Lt=9\r\nmn\r\n",
		bin(0x00, 0, "%s/t=60000", ""), bin(0x0c, 0, "%s/t=60000", ""), bin(0x1d, 4, "%s/t=60000", ""), bin(0x09, 0, "%s/t=60000", "") + bin(0x0a, 0, "", ""),
	}
	large := repeat("x", 300<<10)
	sets := []string{
		"set %s 0 0 307200\r\n" + large + "\r\n", "add %s 0 0 307200\r\n" + large + "\r\n", "ms %s 307200\r\n" + large + "\r\n",
		"set %s 0 0 307200 noreply\r\n" + large + "\r\nversion\r\n", bin(0x01, 8, "%s", large), bin(0x02, 8, "%s", large),
	}
	for _, tt := range []struct {
		name   string
		forms  []string
		adjust func(*storage.Options)
		worsen func(*badDisk, *server)
		all    bool // of them wait; else it is enough that nobody else does
	}{
		{"for a message", gets, nil, nil, true},
		{"for the disk", sets, nil, slowly, true},
		{"for the disk, acks too", sets, func(o *storage.Options) { o.Sync = storage.SyncAlways }, slowly, true},
		{"for memory", sets, func(o *storage.Options) { o.Sync, o.Memory = storage.SyncNever, 256<<10 }, fillMemory, true},
		{"for room on the disk", sets, func(o *storage.Options) { o.SegmentBytes = 4 << 20 }, fillDisk, false},
		{"for slaves", sets, func(o *storage.Options) { o.MinSlaves, o.MinSlavesTimeout = 1, time.Minute }, nil, true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			disk := new(badDisk)
			s := start(t, tcp, func(_ *memcache.Server, o *storage.Options) {
				if o.FS = disk; tt.adjust != nil {
					tt.adjust(o)
				}
			})
			t.Cleanup(func() {
				disk.slow.TryLock()
				disk.slow.Unlock()
				s.store.ReplicatedTo(1<<40, 1)
			})
			var others []*client
			for range 8 {
				c := s.dial()
				c.wantOpen()
				others = append(others, c)
			}
			others[0].do("set there 0 0 1\r\nx\r\n", "STORED\r\n")
			s.store.ReplicatedTo(s.store.Position().LSN, 1) // a slave is there, and has got so far
			var waiting []net.Conn
			for _, form := range tt.forms {
				for range 4 {
					nc, err := s.connect()
					if err != nil {
						t.Fatal(err)
					}
					defer nc.Close()
					hello, answer := "version\r\n", len("VERSION 1.2.3\r\n")
					if form[0] == 0x80 {
						hello, answer = bin(0x0b, 0, "", ""), 24+len("1.2.3")
					}
					for range 2 { // it is parked now
						io.WriteString(nc, hello)
						io.ReadFull(nc, make([]byte, answer))
					}
					waiting = append(waiting, nc)
				}
			}
			if tt.worsen != nil {
				tt.worsen(disk, s)
			}
			for i, nc := range waiting {
				name := fmt.Sprintf("%02d", i) // as long as the %s that a frame's header counts
				go io.WriteString(nc, strings.ReplaceAll(tt.forms[i/4], "%s", name))
			}
			for range 20 {
				for _, c := range others {
					c.wantOpen()
					c.do("get nothing/t=1\r\n", "END\r\n")
					c.do("get there/peek\r\nmg there u v\r\n", "VALUE there/peek 0 1\r\nx\r\nEND\r\nVA 1\r\nx\r\n")
				}
				time.Sleep(5 * time.Millisecond)
			}
			answered := 0
			for _, nc := range waiting {
				nc.SetReadDeadline(time.Now().Add(time.Millisecond))
				if n, _ := nc.Read(make([]byte, 1)); n > 0 {
					answered++
				}
			}
			if tt.all && answered > 0 {
				t.Errorf("%d of %d did not wait", answered, len(waiting))
			}
		})
	}
}

func slowly(d *badDisk, _ *server) { d.slow.Lock() }

// fillMemory stores so many messages that the next one waits for the checkpoint, which waits for the disk.
func fillMemory(d *badDisk, s *server) {
	s.dial().do("set large 0 0 1048576\r\n"+repeat("x", 1<<20)+"\r\n", "STORED\r\n") // the log goes on in a segment with room for the rest
	d.slow.Lock()
	go s.dial().send(repeat("set fill 0 0 1 noreply\r\nx\r\n", 10_000))
	eventually(s.t, "memory is not full", func() bool { return s.store.Stats().MemoryBytes >= 256<<10 })
}

// fillDisk stores messages until one is refused.
func fillDisk(d *badDisk, s *server) {
	d.full.Store(true)
	c := s.dial()
	eventually(s.t, "the disk is not full", func() bool {
		c.send("set fill 0 0 100000\r\n" + repeat("x", 100_000) + "\r\n")
		return strings.HasSuffix(c.line(), "(disk full)")
	})
}

// While the disk takes no writes, many clients that wait for it hold up the others no longer than one does.
func TestStuckWriteHoldsUpNobody(t *testing.T) { testStuckWriteHoldsUpNobody(t) }

func BenchmarkTargetStuckWriteHoldsUpNobody(b *testing.B) {
	for b.Loop() {
		testStuckWriteHoldsUpNobody(b)
	}
}

func testStuckWriteHoldsUpNobody(t testing.TB) {
	disk := new(badDisk)
	s := start(t, tcp, func(_ *memcache.Server, o *storage.Options) { o.FS, o.Sync = disk, storage.SyncNever })
	var writers []*client
	for range 400 {
		c := s.dial()
		c.do("set q 0 0 1\r\nx\r\n", "STORED\r\n")
		writers = append(writers, c)
	}
	other := s.dial()
	other.wantOpen()
	disk.stuck.Lock()
	began := time.Now()
	for _, c := range writers {
		c.send("set q 0 0 1\r\nx\r\n")
	}
	for range 20 {
		other.wantOpen()
	}
	took := time.Since(began)
	disk.stuck.Unlock()
	testmode.Target(t, "20 responses that need no disk", took, time.Second)
	for _, c := range writers {
		c.want("STORED\r\n")
	}
}

// A client that has hung up gets no message, not even one that comes at once; least of all with a lease.
func TestNoMessageForTheDead(t *testing.T) {
	s := start(t, tcp, func(_ *memcache.Server, o *storage.Options) { o.Sync = storage.SyncNever })
	p := s.dial()
	p.do("set q 0 0 1\r\nx\r\nget q\r\ndelete q\r\n", "STORED\r\nVALUE q 0 1\r\nx\r\nEND\r\nDELETED\r\n")
	for i, ask := range []string{"get q/t=60000/lease=60\r\n", "gat 60 q/t=60000\r\n", "mg q v T60 Lt=60000\r\n", "mg q v q T60 Lt=60000\r\nmn\r\n"} {
		for k := range 40 {
			accepted := s.Stats().TotalConnections
			nc, err := s.connect()
			if err != nil {
				t.Fatal(err)
			}
			io.WriteString(nc, ask)
			if k%2 == 0 { // else the message may be there before the get is run
				eventually(t, "it never waited", func() bool { return s.queue("q").Waiters == 1 })
			}
			nc.Close()
			p.do("set q 0 0 1\r\nx\r\n", "STORED\r\n")
			eventually(t, "it was never accepted", func() bool { return s.Stats().TotalConnections > accepted })
			eventually(t, "the dead is still there", func() bool { return len(s.Connections()) == 1 && s.Stats().CurrConnections == 1 })
			eventually(t, fmt.Sprintf("%d: the dead has the message", i), func() bool { return s.queue("q").Ready == 1 })
			p.do("get q\r\ndelete q\r\n", "VALUE q 0 1\r\nx\r\nEND\r\nDELETED\r\n")
		}
	}
}

// A command may take long without saying so: the others are served all the same.
func TestLongCommandHoldsUpNobody(t *testing.T) {
	begun, end := make(chan struct{}), make(chan struct{})
	s := start(t, tcp, func(m *memcache.Server, _ *storage.Options) {
		m.ExtraStats = func(func(name, value string)) { begun <- struct{}{}; <-end }
	})
	slow, other := s.dial(), s.dial()
	for range 3 { // afterwards they rest
		slow.wantOpen()
		other.wantOpen()
	}
	slow.send("stats\r\n")
	<-begun
	for range 3 {
		other.wantOpen()
	}
	close(end)
	eventually(t, "no end of the statistics", func() bool { return slow.line() == "END" })
}

// Clients that send without a pause let the others have their turn, even on a single core.
func BenchmarkTargetStreamsLetOthersHaveTheirTurn(b *testing.B) {
	for b.Loop() {
		testStreamsLetOthersHaveTheirTurn(b)
	}
}

func testStreamsLetOthersHaveTheirTurn(t testing.TB) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	s := start(t, tcp, nil)
	c := s.dial()
	c.wantOpen()
	stream := []byte(repeat("version\r\n", 100_000))
	for range 20 {
		nc, err := s.connect()
		if err != nil {
			t.Fatal(err)
		}
		defer nc.Close()
		go io.Copy(io.Discard, nc)
		go func() {
			for err := error(nil); err == nil; {
				_, err = nc.Write(stream)
			}
		}()
	}
	time.Sleep(100 * time.Millisecond)
	var took []time.Duration
	for range 15 {
		begin := time.Now()
		c.wantOpen()
		took = append(took, time.Since(begin))
	}
	slices.Sort(took)
	testmode.Target(t, "the median response", took[len(took)/2], 2*time.Second)
}
