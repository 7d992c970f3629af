package memcache_test

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"qserver/e2e/support/testmode"
	"qserver/protocol/memcache"
	"qserver/storage"
)

// Many clients do whatever clients do, at random moments: every command gets its right answer in time, and nothing is left over at the end.
func TestRandomClients(t *testing.T) {
	length := time.Second
	if testmode.Full() { // also with the race detector, which this test is for
		length = 4 * time.Second
	}
	seed := testmode.Seed(t)
	for _, mode := range []struct {
		name    string
		sync    storage.SyncMode
		clients int
	}{
		{"alone", storage.SyncNever, 1}, {"never sync", storage.SyncNever, 30}, {"sync enqueues", storage.SyncEnqueue, 30}, {"sync all", storage.SyncAlways, 4},
	} {
		t.Run(mode.name, func(t *testing.T) {
			disk := new(badDisk)
			s := start(t, tcp, func(_ *memcache.Server, o *storage.Options) { o.FS, o.Sync = disk, mode.sync })
			var stop atomic.Bool
			var clients sync.WaitGroup
			run := func(shutdown bool) {
				for i := range mode.clients {
					r := &randomClient{t: t, connect: s.connect, rng: rand.New(rand.NewPCG(seed, uint64(i))), stop: &stop, shutdown: shutdown}
					clients.Go(func() { r.run(fmt.Sprintf("c%d.%t.", i, shutdown)) })
				}
			}
			run(false)
			rng := rand.New(rand.NewPCG(seed, 1<<32))
			upTo := func(ms int) time.Duration { return time.Duration(rng.IntN(ms)) * time.Millisecond }
			for began := time.Now(); time.Since(began) < length/4; {
				for _, fault := range []*sync.RWMutex{&disk.stuck, &disk.slow} {
					time.Sleep(upTo(100))
					fault.Lock()
					time.Sleep(upTo(20))
					fault.Unlock()
				}
			}
			stop.Store(true)
			clients.Wait()
			stop.Store(false)
			run(true)
			time.Sleep(upTo(100))
			ctx, cancel := context.WithTimeout(t.Context(), upTo(200))
			defer cancel()
			began := time.Now()
			s.store.EndWaits()
			s.Shutdown(ctx) // its error says whether clients still held messages
			if took := time.Since(began); took > waitLimit {
				t.Errorf("the shutdown took %v", took)
			}
			clients.Wait()
		})
	}
}

// randomClient uses a queue of its own, so that it knows every answer.
type randomClient struct {
	t       *testing.T
	connect func() (net.Conn, error)
	rng     *rand.Rand
	stop    *atomic.Bool

	shutdown bool // the server ends meanwhile: a missing answer is no failure

	nc     net.Conn
	queue  string
	bodies []string // in the queue, the oldest first
	last   string   // what was sent last
}

func (r *randomClient) run(name string) {
	defer func() {
		if r.nc != nil {
			r.nc.Close()
		}
	}()
	steps := []func() bool{r.sets, r.sets, r.gets, r.gets, r.gets, r.gets, r.nothing, r.nothing, r.wait, r.hangUp, r.halfClose, r.binary, r.binary}
	for n := 0; !r.stop.Load(); n++ {
		if r.nc == nil {
			r.nc, _ = r.connect()
			if r.nc == nil {
				return
			}
		}
		if r.queue == "" {
			r.queue, r.bodies = fmt.Sprintf("%s%d", name, n), nil
		}
		step := steps[r.rng.IntN(len(steps))]
		for range 1 + r.rng.IntN(30)*r.rng.IntN(2) {
			if r.nc == nil || r.queue == "" || r.stop.Load() {
				break
			}
			if !step() {
				return
			}
		}
		r.pause()
	}
}

// pause lets a while pass, mostly none.
func (r *randomClient) pause() {
	if r.rng.IntN(4) == 0 {
		time.Sleep(time.Duration(r.rng.IntN(1 << (4 + r.rng.IntN(20)))))
	}
}

// send sends s whole or in pieces.
func (r *randomClient) send(s string) {
	r.last = s
	for len(s) > 0 {
		n := len(s)
		if r.rng.IntN(4) == 0 {
			n = 1 + r.rng.IntN(n)
		}
		r.nc.SetWriteDeadline(time.Now().Add(waitLimit))
		if _, err := io.WriteString(r.nc, s[:n]); err != nil {
			r.fail("can't send: %v", err)
			return
		}
		if s = s[n:]; len(s) > 0 {
			r.pause()
		}
	}
}

func (r *randomClient) fail(format string, args ...any) {
	if !r.shutdown {
		r.t.Errorf("%s after %.100q: %s", r.queue, r.last, fmt.Sprintf(format, args...))
	}
}

// want checks the next answer.
func (r *randomClient) want(s string) bool {
	r.nc.SetReadDeadline(time.Now().Add(waitLimit))
	got := make([]byte, len(s))
	if n, err := io.ReadFull(r.nc, got); err != nil {
		r.fail("got %.100q and %v, want %.100q", got[:n], err, s)
		return false
	}
	if string(got) != s {
		r.fail("got %.100q, want %.100q", got, s)
		return false
	}
	return true
}

func (r *randomClient) body() string {
	n := r.rng.IntN(1 << (1 + r.rng.IntN(10)))
	if r.rng.IntN(10) == 0 {
		n = r.rng.IntN(100_000)
	}
	return strings.Repeat(string(rune('a'+r.rng.IntN(26))), n)
}

// sets enqueues a few messages at once.
func (r *randomClient) sets() bool {
	var say, answer strings.Builder
	for range 1 + r.rng.IntN(5)*r.rng.IntN(5) {
		body := r.body()
		if r.bodies = append(r.bodies, body); r.rng.IntN(5) == 0 {
			fmt.Fprintf(&say, "set %s 0 0 %d noreply\r\n%s\r\n", r.queue, len(body), body)
			continue
		}
		fmt.Fprintf(&say, "set %s 0 0 %d\r\n%s\r\n", r.queue, len(body), body)
		answer.WriteString("STORED\r\n")
	}
	r.send(say.String() + "version\r\n")
	return r.want(answer.String() + "VERSION 1.2.3\r\n")
}

// value is the answer to a get of key for the oldest message.
func (r *randomClient) value(key string) string {
	if len(r.bodies) == 0 {
		return "END\r\n"
	}
	return fmt.Sprintf("VALUE %s 0 %d\r\n%s\r\nEND\r\n", key, len(r.bodies[0]), r.bodies[0])
}

// gets takes a message and acks it, in one go or in two.
func (r *randomClient) gets() bool {
	value, deleted := r.value(r.queue), "NOT_FOUND\r\n"
	if len(r.bodies) > 0 {
		r.bodies, deleted = r.bodies[1:], "DELETED\r\n"
	}
	if r.rng.IntN(2) == 0 {
		r.send("get " + r.queue + "\r\ndelete " + r.queue + "\r\n")
		return r.want(value + deleted)
	}
	r.send("get " + r.queue + "\r\n")
	if !r.want(value) {
		return false
	}
	r.send("delete " + r.queue + "\r\n")
	return r.want(deleted)
}

func (r *randomClient) nothing() bool {
	r.send("version\r\n")
	return r.want("VERSION 1.2.3\r\n")
}

// wait waits for a message, which comes or not.
func (r *randomClient) wait() bool {
	if len(r.bodies) > 0 {
		return r.gets()
	}
	if r.rng.IntN(3) == 0 {
		r.send(fmt.Sprintf("get %s/t=%d\r\n", r.queue, 1+r.rng.IntN(5)))
		return r.want("END\r\n")
	}
	producer, err := r.connect()
	if err != nil {
		r.fail("%v", err)
		return false
	}
	defer producer.Close()
	body, key := r.body(), r.queue+"/t=60000"
	r.send("get " + key + "\r\n")
	r.pause()
	fmt.Fprintf(producer, "set %s 0 0 %d\r\n%s\r\n", r.queue, len(body), body)
	n := r.rng.IntN(2)
	r.send(strings.Repeat("version\r\n", n)) // while it waits, or just when that ends
	if !r.want(fmt.Sprintf("VALUE %s 0 %d\r\n%s\r\nEND\r\n%s", key, len(body), body, strings.Repeat("VERSION 1.2.3\r\n", n))) {
		return false
	}
	r.send("delete " + r.queue + "\r\n")
	return r.want("DELETED\r\n")
}

// hangUp closes the connection in the middle of something.
func (r *randomClient) hangUp() bool {
	if len(r.bodies) > 0 {
		r.send("get " + r.queue + "\r\n")
		if r.rng.IntN(2) == 0 && !r.want(r.value(r.queue)) {
			return false
		}
	}
	switch r.rng.IntN(4) {
	case 0:
		r.send("set " + r.queue + " 0 0 100000\r\n" + strings.Repeat("x", r.rng.IntN(100_000)))
	case 1:
		r.send("get nothing" + r.queue + "/t=60000\r\n")
	case 2:
		r.send("version\r\nver")
	}
	r.pause()
	if r.rng.IntN(2) == 0 {
		r.nc.(tcpStream).SetLinger(0) // the server gets a reset
	}
	r.nc.Close()
	r.nc = nil
	r.queue = "" // what it held comes back a moment later, and out of order until then
	return true
}

// halfClose says that nothing more follows. All that was asked is answered.
func (r *randomClient) halfClose() bool {
	n := 1 + r.rng.IntN(20)
	r.send(strings.Repeat("version\r\n", n))
	r.pause()
	r.nc.(tcpStream).CloseWrite()
	if !r.want(strings.Repeat("VERSION 1.2.3\r\n", n)) {
		return false
	}
	if k, err := r.nc.Read(make([]byte, 1)); err != io.EOF {
		r.fail("got %d bytes and %v after the last answer, want the end", k, err)
		return false
	}
	r.nc.Close()
	r.nc = nil
	return true
}

// binary enqueues in a connection of the binary protocol, and closes it.
func (r *randomClient) binary() bool {
	r.nc.Close()
	var err error
	if r.nc, err = r.connect(); err != nil {
		r.nc = nil
		r.fail("%v", err)
		return false
	}
	for range 1 + r.rng.IntN(10) {
		body := r.body()
		r.bodies = append(r.bodies, body)
		r.send(binaryRequest(0x11, make([]byte, 8), r.queue, body, 0, 0) + binaryRequest(0x0a, nil, "", "", 0, 0))
		if !r.want("\x81\x0a" + strings.Repeat("\x00", 22)) {
			return false
		}
	}
	r.nc.Close()
	r.nc = nil
	return true
}
